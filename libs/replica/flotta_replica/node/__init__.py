"""A process that belongs to one replicated group: its data directory, its port, its peers, and the route to the
leader."""
