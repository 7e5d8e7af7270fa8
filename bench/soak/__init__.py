"""A cluster under an application's load for a long time."""
