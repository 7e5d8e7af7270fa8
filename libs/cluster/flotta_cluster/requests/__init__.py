"""Requests to storage nodes: their kinds, limits, validation and replies."""
