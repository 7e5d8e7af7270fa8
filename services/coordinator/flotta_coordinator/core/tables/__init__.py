"""State transitions of tables and namespaces."""
