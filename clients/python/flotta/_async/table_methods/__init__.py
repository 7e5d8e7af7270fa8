"""The methods of a table, by subject. `tables.py` combines them."""
