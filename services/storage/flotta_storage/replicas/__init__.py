"""This node's replicas: their state, their stamps, their health, and their read gate."""
