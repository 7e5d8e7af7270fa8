"""Credentials that a machine issues to the clients of its cluster."""
