"""The node's disk: compaction, a full disk, and the repair of corrupt replicas."""
