"""Reads of several shards: pages of rows in key order, and snapshots."""
