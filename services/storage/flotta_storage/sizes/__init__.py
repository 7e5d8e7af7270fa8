"""Measures the sizes and rates of replicas, and reports them to the coordinators."""
