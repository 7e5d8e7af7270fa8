"""Secondary indexes: their entries, builds, uniqueness and queries."""
