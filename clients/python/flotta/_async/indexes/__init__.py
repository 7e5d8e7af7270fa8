"""Secondary indexes: queries, management and audits."""
