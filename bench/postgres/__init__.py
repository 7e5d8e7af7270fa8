"""Flotta compared with a replicated PostgreSQL."""
