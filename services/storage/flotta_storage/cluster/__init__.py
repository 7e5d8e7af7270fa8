"""What this node shares with its cluster: the shard map, the roster and notices."""
