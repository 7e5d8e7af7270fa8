"""Resolves names, listens and connects, for IPv4 and IPv6 alike."""
