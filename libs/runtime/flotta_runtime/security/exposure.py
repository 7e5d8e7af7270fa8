"""Reports the ports of a service with TLS that still take plaintext."""

from __future__ import annotations

from flotta_cluster.health.kinds import PLAINTEXT_ACCEPTED

from flotta_runtime.logging import get_logger
from flotta_runtime.security.loopback import is_exposed
from flotta_runtime.tls.process_tls import Tls


def plaintext_notices(tls: Tls | None) -> dict[str, str]:
    """By kind of notice: that `tls_mode` lets the ports accept plaintext, and which hosts use that."""
    if tls is None or not tls.is_optional:
        return {}
    return {PLAINTEXT_ACCEPTED: f"tls_mode {tls.mode} still accepts plaintext, {tls.plaintext_clients.summary()}"}


def log_exposure(service: str, tls: Tls | None, *, http: str = "") -> None:
    """Log what the service serves without TLS. `http` is its address for probes and metrics, if it has one."""
    log = get_logger("exposure", service=service)
    if tls is not None and tls.is_optional:
        unchecked = ", and so without a client certificate" if tls.content.client_ca else ""
        reason = f"tls_mode {tls.mode} accepts connections without TLS{unchecked}; the last step is tls_mode require"
        log.warning("plaintext is still accepted", reason=reason)
    if http and tls is not None and tls.serves and is_exposed(http):
        reason = f"/metrics at {http} and its token travel in plaintext; set http_tls to change that"
        log.warning("metrics without TLS", reason=reason)
