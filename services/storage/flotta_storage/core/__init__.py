"""The replicated records of a shard, and decisions about replicas, rows and writes. No clock, no I/O, no gRPC."""
