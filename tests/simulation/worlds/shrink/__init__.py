"""Five machines of `flotta server` that shrink under faults."""
