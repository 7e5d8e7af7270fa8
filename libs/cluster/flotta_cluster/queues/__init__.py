"""Stored formats of the optional features of a queue. `flotta_cluster/queue_rows.py` lists all rows."""
