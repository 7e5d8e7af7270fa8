"""Creates, maintains and deletes this node's replicas."""
