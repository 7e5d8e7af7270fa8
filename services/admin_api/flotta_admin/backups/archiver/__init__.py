"""Writes the archive: full backups and all changes between them, for a restore to any moment."""
