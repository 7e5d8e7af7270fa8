"""The simulated world of `Table.rewrite`."""
