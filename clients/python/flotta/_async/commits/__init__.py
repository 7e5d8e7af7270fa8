"""Atomic requests, on which transactions and queues build: commits, conditions and reservations."""
