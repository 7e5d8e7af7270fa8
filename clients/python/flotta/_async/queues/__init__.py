"""Queues: handles, consumers and their jobs."""
