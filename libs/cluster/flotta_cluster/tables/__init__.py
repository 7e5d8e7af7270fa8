"""Tables: their names, options and records."""
