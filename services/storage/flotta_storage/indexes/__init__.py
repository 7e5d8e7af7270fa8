"""Secondary indexes: their entries, builds and uniqueness."""
