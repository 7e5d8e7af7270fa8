"""Transactions across shards and tables: the gateway drives their two-phase commit."""
