"""Writes the archive: full backups and all changes between them, for point-in-time restores."""
