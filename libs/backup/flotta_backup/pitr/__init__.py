"""Point-in-time recovery: plans and builds the state of tables at a given time from an archive."""
