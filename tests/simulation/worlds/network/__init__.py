"""The simulator of the SDK and a cluster on three hosts with network faults."""
