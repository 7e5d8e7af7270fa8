"""Cliffs: what an option, more shards or a rate limit adds to the CPU time of a call."""
