"""Rates and latencies of a cluster under load generators."""
