"""HTTP: the server that each service runs, and a client for outside services."""
