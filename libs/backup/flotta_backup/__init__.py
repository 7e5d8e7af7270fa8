"""Backups and archives as files: their formats, stores and checks. It needs no cluster."""
