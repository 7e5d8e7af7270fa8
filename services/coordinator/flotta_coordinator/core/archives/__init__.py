"""The archives that the cluster expects, so that one without a writer is reported."""
