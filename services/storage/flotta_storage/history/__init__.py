"""The change history of each replica: in memory, and in files, which reach further back and survive restarts."""
