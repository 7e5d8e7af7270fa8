"""Secondary indexes: their definitions, and the progress of their builds."""
