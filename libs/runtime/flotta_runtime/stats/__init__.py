"""An hour of figures in the memory of each process, so that the console has plots when an incident begins."""
