"""Restores tables and credentials from a backup or an archive."""
