"""A model of the applier (`native/src/kv/apply`), in Python. `registry.py` puts it together.

It is the code with which release 0.10.0 defined these commands. Replicas of that release apply the same logs, so change
it only to add a version of a command.
"""
