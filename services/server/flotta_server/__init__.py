"""`flotta server`: runs the four services of one machine of a production cluster."""
