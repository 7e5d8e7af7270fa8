"""What this node shares with its cluster: the shard map, heartbeats and the time."""
