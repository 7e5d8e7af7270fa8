"""Reports which backups exist and what they can restore, as JSON and metrics."""
