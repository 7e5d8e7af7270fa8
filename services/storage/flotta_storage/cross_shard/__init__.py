"""Transactions across shards and tables: a two-phase commit in which one entry of one shard, the home, decides."""
