"""This cluster as a mirror: copies the tables of its source, then follows their changes."""
