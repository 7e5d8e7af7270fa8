"""The simulator of the planner, with tables that fill up."""
