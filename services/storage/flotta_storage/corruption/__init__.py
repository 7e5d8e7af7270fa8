"""Replicas whose rows cannot be read: found, and copied anew from another replica."""
