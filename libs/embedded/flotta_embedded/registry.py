"""The public module of `Registry`, which holds the commands of a database or the functions of a cluster."""

from flotta_replica.registry import Registry

__all__ = ["Registry"]
