"""The simulator of storage nodes and their shards."""
