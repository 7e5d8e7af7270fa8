"""Bulk deletion: clearing key ranges, and sweeping expired rows."""
