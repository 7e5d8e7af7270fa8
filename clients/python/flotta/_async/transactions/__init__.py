"""`transact` and `update`: running a caller's function until its commit succeeds."""
