"""This cluster as a source: serves its tables to the mirrors of other clusters."""
