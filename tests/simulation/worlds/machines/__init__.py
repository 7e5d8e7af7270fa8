"""Machines of `flotta server` that join, are lost and are retired under faults."""
