"""Long-running operations that operators start."""
