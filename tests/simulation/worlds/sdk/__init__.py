"""The simulator of the SDK's transport."""
