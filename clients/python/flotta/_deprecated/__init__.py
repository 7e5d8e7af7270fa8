"""Module names in older pickles. This folder is on `flotta.__path__`, so `x.py` here is `flotta.x`."""
