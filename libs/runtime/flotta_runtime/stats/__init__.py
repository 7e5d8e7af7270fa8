"""An hour of statistics kept in each process's memory, so that the console has plots when an incident begins."""
