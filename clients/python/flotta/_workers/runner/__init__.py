"""The side of a worker that runs the application's code."""
