"""Backups and restores: copies the rows of a cluster to a local directory, and back."""
