"""Keeps the import path of earlier releases; the code is in `flotta_cluster.shard_map`."""

from flotta_cluster.shard_map import OtherClusterMapError as ForeignClusterError
from flotta_cluster.shard_map import Route, ShardMap

__all__ = ["ForeignClusterError", "Route", "ShardMap"]
