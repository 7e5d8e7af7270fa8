"""Secondary indexes: queries, their checks, and management."""
