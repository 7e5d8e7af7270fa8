"""Replicas and their RocksDB engine in one process, without a cluster."""
