"""The health of a cluster, as `flotta status`, the admin service and the metrics report it."""
