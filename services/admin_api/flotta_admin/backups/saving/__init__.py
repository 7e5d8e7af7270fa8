"""Makes backups on request, and removes outdated ones."""
