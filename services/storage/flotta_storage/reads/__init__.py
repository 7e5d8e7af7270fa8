"""Reads of single keys."""
