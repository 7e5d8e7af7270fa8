"""Watches, and the live copies that they keep up to date."""
