"""Upgrades: the release level that the cluster uses, and when it may rise."""
