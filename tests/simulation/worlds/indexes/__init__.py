"""Secondary indexes in a whole cluster."""
