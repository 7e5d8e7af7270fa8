"""Names that `tls/certificate_times.py` imports."""

from flotta_cluster.health.kinds import CERTIFICATE_ENDS, CERTIFICATE_REJECTED

from flotta_runtime.rejection_notices import rejection_notices

__all__ = ["CERTIFICATE_ENDS", "CERTIFICATE_REJECTED", "rejection_notices"]
