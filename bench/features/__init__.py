"""The part `features`: each feature through each interface, compared with a peer."""
