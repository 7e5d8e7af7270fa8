"""Backups, the archive and restores."""
