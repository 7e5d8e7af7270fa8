"""Python programs that use a cluster: the SDK, locks and watches."""
