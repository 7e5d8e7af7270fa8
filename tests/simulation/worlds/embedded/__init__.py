"""The simulator of the embedded database."""
