"""Adapters for other frameworks. Each module imports its framework, and uses only the SDK's public calls."""
