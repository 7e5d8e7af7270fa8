"""The files of backups and archives: manifests, rows, frames of changes, and their names."""
