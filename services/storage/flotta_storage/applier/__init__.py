"""Drives the native applier (`native/src/kv/apply`): writes, transactions, takes, and the steps of two-phase commits.

`runs` is the shard's bulk handler, and `host` answers the applier's questions.
"""
