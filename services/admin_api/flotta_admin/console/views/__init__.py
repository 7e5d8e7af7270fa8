"""The pages of the console: a module for each, whose `router` builds its routes."""
