"""Durable queues, whose jobs are ordinary rows."""
