"""Adding and removing coordinators while the cluster serves (ADR 80)."""
