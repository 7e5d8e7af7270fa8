"""The implementation of `flotta.observers`."""
