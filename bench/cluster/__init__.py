"""A cluster as a whole: idle cost, start-up, fail-over, mirrors, many tables and the console."""
