"""What reads promise, when a shard may answer them, and the reads of single keys."""
