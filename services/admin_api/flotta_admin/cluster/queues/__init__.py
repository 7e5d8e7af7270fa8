"""Lists and changes the jobs of queues, through gateways and with the caller's token."""
