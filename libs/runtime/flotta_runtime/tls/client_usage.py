"""Finds out whether a certificate without the client usage would cut a gateway or admin service off.

Their own settings do not show whether the services that they dial ask for client certificates, and without that such a
certificate works. So the coordinators are probed with it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from flotta_runtime.security.port_probe import probe_port
from flotta_runtime.tls.native_tls import lacks_client_usage
from flotta_runtime.tls.process_tls import Tls, TlsChange

RECHECK_READS: Final = 10  # coordinators log each refused handshake, so not every read repeats the probe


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


class UsageCheck:
    """Reads replaced files, and holds back a certificate that the coordinators refuse. A refusal looks like any closed
    connection, so the probe is repeated until they accept the certificate, or the files change."""

    def __init__(self, tls: Tls, coordinators: Sequence[str]) -> None:
        self._tls = tls
        self._coordinators = coordinators
        self._held: TlsChange | None = None
        self._reads = 0

    def read_changes(self) -> TlsChange | None:
        """Like `Tls.read_changes`. May block for some seconds."""
        change = self._tls.read_changes()
        if change is None:
            return self._recheck()
        self._held = None
        if change.loaded is None or not self._coordinators:
            return change
        if problem := client_usage_problem(self._on_disk(), self._coordinators):
            self._held = change
            return TlsChange(change.signature, None, problem)
        return change

    def _recheck(self) -> TlsChange | None:
        self._reads += 1
        if self._held is None or self._reads % RECHECK_READS:
            return None
        tls = self._on_disk()
        probes = [probe_port(tls, address) for address in self._coordinators]
        is_accepted = any(probe.answers and not probe.mismatch for probe in probes)  # silence proves nothing
        if not is_accepted or any(probe.refuses_us for probe in probes):
            return None
        change = self._held
        self._held = None
        return change

    def _on_disk(self) -> Tls:
        return Tls(self._tls.files, self._tls.mode)
