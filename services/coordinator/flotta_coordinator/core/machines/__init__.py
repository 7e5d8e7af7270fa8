"""The decisions of a leader with the setting `auto_grow`: growth, standby and retirement of machines (ADR 82)."""
