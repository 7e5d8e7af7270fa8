"""The kernel of deterministic simulation: a virtual clock, event loop, network and disks for production code.

Every random choice comes from a named stream of the seed, and every delay is an event of one virtual clock. No real
clock, disk or network is read, so a seed always gives the same run.

Internal. Flotta's own simulators and the public `flotta_embedded.testing` are built on it.
"""
