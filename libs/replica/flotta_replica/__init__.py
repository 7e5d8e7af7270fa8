"""One replica of a replicated state: applies the commands of a log in order, and keeps the resulting rows in RocksDB.

Coordinators, storage nodes and the embedded database build on this package. `api.py` has its interfaces.
"""
