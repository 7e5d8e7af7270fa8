"""Watches and live copies: their progress and their rows."""
