"""What all benchmarks share: the measured systems, load generators, rounds and statistics."""
