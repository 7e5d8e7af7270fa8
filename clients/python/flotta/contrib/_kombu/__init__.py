"""The parts of the Kombu transport, `flotta.contrib.kombu`."""
