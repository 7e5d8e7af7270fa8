"""Findings of `flotta status` about certificates that no process can report itself."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence

from flotta_cluster.health.cluster_finding import ClusterFinding, finding_of
from flotta_cluster.health.kinds import OWN_CERTIFICATE_ENDS
from flotta_cluster.health.processes import OTHER_TLS, Peer
from flotta_runtime.tls.certificate_warnings import used_certificates, warnings
from flotta_runtime.tls.process_tls import Tls


def reasons(peers: Sequence[Peer]) -> str:
    """The certificates or TLS settings that are the reason why processes are not reached, if there are any."""
    texts = (f"{peer.address} {peer.why}" if peer.state == OTHER_TLS else peer.why for peer in peers if peer.why)
    return "; ".join(dict.fromkeys(texts))


def own_certificate_findings(tls: Tls | None) -> Iterator[ClusterFinding]:
    """A warning before the certificate of this command line expires."""
    if tls is not None and tls.content.cert:
        ours = [certificate for certificate in used_certificates(tls.content) if certificate.is_own]
        if text := "".join(warnings(ours, time.time())):
            yield finding_of(OWN_CERTIFICATE_ENDS, "", f"this command line: {text}")
