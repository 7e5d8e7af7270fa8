"""The simulator of one node whose shard splits."""
