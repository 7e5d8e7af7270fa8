"""The example application Conduit, compared with the same endpoints on PostgreSQL."""
