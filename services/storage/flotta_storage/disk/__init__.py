"""The node's disk: compaction, a full disk, and the limits of corruption."""
