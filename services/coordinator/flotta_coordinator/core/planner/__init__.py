"""The planner: the desired state of the cluster, and the next steps towards it."""
