"""Replicas whose rows cannot be read: detection, and repair by copying from another replica."""
