"""An Armada cluster as the source of mirrors."""
