"""The commit simulator's second run: transactions that query indexes."""
