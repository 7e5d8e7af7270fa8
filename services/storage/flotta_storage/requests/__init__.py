"""What the requests of all features share: their way to a shard, their budget, and their replies."""
