"""Django finds commands at this path."""
