"""The side of a worker that holds jobs and manages runners. It runs none of the application's code."""
