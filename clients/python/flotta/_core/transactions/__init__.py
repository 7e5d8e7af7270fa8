"""Transactions: what they have read and written, and where they commit."""
