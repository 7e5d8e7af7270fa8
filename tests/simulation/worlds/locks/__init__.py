"""The simulator of the SDK's lock client."""
