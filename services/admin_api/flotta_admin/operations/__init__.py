"""Changes to a cluster that the API and the console share: tables, nodes, credentials, compaction, recovery."""
