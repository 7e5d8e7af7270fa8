"""Coordinators that are added and removed under faults."""
