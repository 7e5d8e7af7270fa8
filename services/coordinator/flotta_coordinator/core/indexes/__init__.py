"""Secondary indexes: their state transitions, and the progress of their builds."""
