"""Takes requests from links and gRPC, and hands each to its feature."""
