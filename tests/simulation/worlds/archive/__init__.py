"""The simulator of archivers and restores."""
