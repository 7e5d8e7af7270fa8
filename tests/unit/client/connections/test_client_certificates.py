"""Every client names an expired certificate as the reason, and does not report the cluster as unreachable."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from flotta import AsyncClient, Client, TlsFiles, UnavailableError
from flotta.command_line.admin_api import AdminApi
from flotta.errors import CertificateError
from flotta_runtime.monitoring.metrics import Metrics
from flotta_runtime.rpc.server import build_server
from flotta_runtime.tls.certificate_problems import certificate_problem
from flotta_runtime.tls.process_tls import Tls
from flotta_runtime.web.server import HttpServer, status_app

from tests.harness.network.certificates import Authority

THEIRS = r"the certificate of 127\.0\.0\.1:\d+ expired on 20"


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("authority"))


@pytest.fixture
async def ended(authority: Authority) -> AsyncIterator[str]:
    """The address of a process whose certificate has ended."""
    tls = Tls(authority.files(authority.sign("ended", begins=-9, ends=-1)))
    server = build_server([], listen="127.0.0.1:0", token="t", tls=tls)
    yield f"127.0.0.1:{await server.start()}"
    await server.stop(0)


async def test_clients_report_an_expired_certificate(authority: Authority, ended: str) -> None:
    files = authority.files(None)

    def blocking() -> None:
        with Client(ended, tls=files, timeout_ms=500) as client:
            client.get("key")

    with pytest.raises(CertificateError, match=THEIRS):
        await asyncio.to_thread(blocking)
    async with AsyncClient(ended, tls=files, timeout_ms=500) as client:
        with pytest.raises(CertificateError, match=THEIRS):
            await client.put("key", "value")


async def test_without_cryptography_errors_lack_only_the_date(
    authority: Authority, ended: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    ours = Tls(authority.files(authority.sign("ours", begins=-9, ends=-1)))
    monkeypatch.setitem(sys.modules, "cryptography", None)
    async with AsyncClient(ended, tls=authority.files(None), timeout_ms=500) as client:
        with pytest.raises(CertificateError, match="is refused: a certificate has expired"):
            await client.get("key")
    alert = "[SSL: SSLV3_ALERT_CERTIFICATE_EXPIRED] sslv3 alert certificate expired"
    assert "refuses the dates of our own certificate" in certificate_problem(ours, ended, alert)


async def test_cli_reports_expired_admin_and_client_certificates(authority: Authority, tmp_path: Path) -> None:
    async def asked(port: int, files: TlsFiles) -> None:
        api = AdminApi(f"https://127.0.0.1:{port}", "key", 10_000, files)
        await asyncio.to_thread(api.get, "livez")

    good, old = authority.sign("good"), authority.sign("old", begins=-9, ends=-1)
    app = status_app(Metrics("test"), lambda: (True, "fine"))
    for server_files, client_files, reason in (
        (old, good, THEIRS),
        (good, old, r"our own certificate, tls_cert_file .*old\.pem, expired on 20"),
    ):
        server = HttpServer(app, "127.0.0.1:0", tls=Tls(authority.files(server_files, mutual=True)))
        port = await server.start()
        try:
            with pytest.raises(CertificateError, match=reason):
                await asked(port, authority.files(client_files))
        finally:
            await server.stop()
    with pytest.raises(UnavailableError, match="Connection refused"):
        await asked(port, authority.files(good))
