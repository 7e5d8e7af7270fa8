"""The HTTP API: the application, its guard and its routes."""
