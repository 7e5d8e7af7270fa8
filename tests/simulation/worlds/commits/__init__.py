"""The simulator of commits across shards: real gateways and request paths of nodes, without Raft and coordinators."""
