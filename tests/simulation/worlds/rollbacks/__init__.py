"""The simulator of a mirror whose source restarts, splits, merges and rolls back."""
