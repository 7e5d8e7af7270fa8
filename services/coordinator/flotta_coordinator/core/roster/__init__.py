"""The roster of the coordinators: its transitions, and the decisions of the leader during a change (ADR 80)."""
