"""Benchmarks on hosts in network namespaces."""
