"""Finds out whether a certificate without the client usage would cut a gateway or admin service off.

Their own settings do not show whether the services that they dial ask for client certificates, and without that such a
certificate works. So the coordinators are probed with it.
"""

from __future__ import annotations

from collections.abc import Sequence

from flotta_runtime.security.port_probe import probe_port
from flotta_runtime.tls.native_tls import lacks_client_usage
from flotta_runtime.tls.process_tls import Tls


def client_usage_problem(tls: Tls | None, coordinators: Sequence[str]) -> str:
    """Why a coordinator refuses the certificate; empty if none is seen to. May block for some seconds."""
    if tls is None or not tls.dials or not lacks_client_usage(tls.content.cert):
        return ""
    refusing = next((address for address in coordinators if probe_port(tls, address).refuses_us), None)
    if refusing is None:
        return ""
    return (
        f"tls_cert_file {tls.files.cert_file} is refused by coordinator {refusing}, which requires client "
        "certificates; its extendedKeyUsage must have clientAuth"
    )
