"""Loads rows from files into a cluster, exports rows into files, and reverts rows to an earlier copy."""
