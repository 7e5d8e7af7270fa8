"""Generators of code that the build makes, and that is never committed.

They use only the standard library, because they run before anything is installed.
"""
