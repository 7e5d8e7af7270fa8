"""Conduit, the blogging backend of the RealWorld specification."""
