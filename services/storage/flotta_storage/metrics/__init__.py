"""The metrics and size reports of a storage node."""
