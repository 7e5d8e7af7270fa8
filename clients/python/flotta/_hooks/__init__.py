"""Stores and runs the hooks of `flotta.hooks`, for workers and for `flotta.testing`."""
