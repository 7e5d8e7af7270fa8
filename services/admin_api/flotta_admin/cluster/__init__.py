"""Access to a cluster: the coordinator client, the cached map, probes and status."""
