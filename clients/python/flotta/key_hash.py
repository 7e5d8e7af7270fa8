"""Keeps the import path of earlier releases; the code is in `flotta_cluster.hashing`."""

from flotta_cluster.hashing import key_hash

__all__ = ["key_hash"]
