"""Queues in a whole cluster."""
