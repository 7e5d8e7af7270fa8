"""TLS: certificates, their reloading, and warnings before they expire."""
