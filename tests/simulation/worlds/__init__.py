"""The simulated worlds. Each folder has `world.py`, which runs one seed; `simulator.py`, with the events that a
campaign must trigger; `corpus.txt`, with the seeds that once failed; and `planted/`, with bugs that it must find."""
