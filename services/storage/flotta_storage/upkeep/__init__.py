"""The background work that drives several features: replicas' lifecycles, leaders' duties, repairs and heartbeats."""
