"""Queues: their arguments, leases and shared state."""
