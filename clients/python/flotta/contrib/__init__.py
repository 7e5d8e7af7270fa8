"""Adapters for other frameworks (preview). Each module imports its framework, and uses only the SDK's public calls."""
