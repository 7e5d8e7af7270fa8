"""Import paths of earlier releases. This folder is on `flotta.__path__`, so `x.py` here is `flotta.x`."""
