"""A certificate without the client usage is held back only until the coordinators accept it."""

from contextlib import suppress

from flotta_runtime.security.port_probe import PortProbe
from flotta_runtime.tls import client_usage
from flotta_runtime.tls.process_tls import Tls, TlsError

from tests.harness.network.certificates import Authority

REFUSES = PortProbe(True, "does not accept our client certificate", refuses_us=True)
ACCEPTS = PortProbe(True)
SILENT = PortProbe()


def test_refused_certificate_is_probed_again(tmp_path, monkeypatch):
    authority = Authority(tmp_path, "ours")
    tls = Tls(authority.files(authority.sign("gateway"), mutual=True))
    check = client_usage.UsageCheck(tls, ["c1", "c2"])

    def watch(**probes):
        monkeypatch.setattr(client_usage, "probe_port", lambda _, address: probes[address])
        for _ in range(client_usage.RECHECK_READS):
            with suppress(TlsError):
                tls.apply(check.read_changes())
        return tls.generation, "must have clientAuth" in tls.rejection

    authority.sign("gateway", server_only=True)
    assert watch(c1=REFUSES, c2=SILENT) == (0, True)
    assert watch(c1=SILENT, c2=SILENT) == (0, True)
    assert watch(c1=ACCEPTS, c2=REFUSES) == (0, True)
    assert watch(c1=ACCEPTS, c2=SILENT) == (1, False)
