"""Applies the rules for a range of keys that need the cluster: the types of its bounds, and the rows of queues."""
