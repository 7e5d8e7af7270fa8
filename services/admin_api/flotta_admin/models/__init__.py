"""The JSON of the admin API, a module for each subject."""
