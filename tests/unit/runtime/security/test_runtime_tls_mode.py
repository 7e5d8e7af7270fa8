"""Ports that accept TLS and plaintext, and what operators learn about their clients."""

from __future__ import annotations

import asyncio
import socket

import httpx
import pytest
import uvloop
from flotta_gateway.settings import GatewaySettings
from flotta_runtime.security.exposure import plaintext_notices
from flotta_runtime.tls.plaintext_clients import HOSTS_MAX, PlaintextClients
from flotta_runtime.tls.process_tls import Tls, TlsFiles
from flotta_runtime.tls.ssl_contexts import client_ssl_context
from flotta_runtime.web import optional_tls
from flotta_runtime.web.server import HttpServer

from tests.harness.cluster.process_cluster import https_context
from tests.harness.network.certificates import Authority, settings


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    authority = Authority(tmp_path_factory.mktemp("tls"))
    return authority.files(authority.sign("process"), mutual=True)


async def echo_scheme(scope, receive, send):
    await send({"type": "http.response.start", "status": 200, "headers": []})
    await send({"type": "http.response.body", "body": scope["scheme"].encode()})


async def get(scheme, port, context=False):
    async with httpx.AsyncClient(verify=context, trust_env=False, timeout=30) as web:
        return (await web.get(f"{scheme}://127.0.0.1:{port}/")).text


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def test_http_port_accepts_both_and_checks_tls_client_certificates(files, run):
    async def check():
        tls = Tls(files, "prefer")
        server = HttpServer(echo_scheme, "127.0.0.1:0", tls=tls)
        port = await server.start()
        try:
            assert await get("https", port, https_context(files)) == "https"
            with pytest.raises(httpx.TransportError):
                await get("https", port, client_ssl_context(files.ca_file.read_bytes()))
            assert tls.plaintext_clients.summary() == "unused since the start"
            assert await get("http", port) == "http"
            assert "by 127.0.0.1" in plaintext_notices(tls)["plaintext-accepted"]
        finally:
            await server.stop()
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", port)).close()

    run(check())


async def test_silent_connections_are_evicted_and_closed_at_shutdown(files):
    server = HttpServer(echo_scheme, "127.0.0.1:0", connections_max=2, tls=Tls(files, "allow"))
    port = await server.start()
    silent = [await asyncio.open_connection("127.0.0.1", port) for _ in range(2)]
    assert await get("http", port) == "http"
    assert await silent[0][0].read() == b""
    assert not silent[1][0].at_eof()
    await server.stop()
    assert await silent[1][0].read() == b""
    for _, writer in silent:
        writer.close()


@pytest.mark.parametrize("sent", [b"", b"\x16"], ids=["nothing", "part of a handshake"])
async def test_a_connection_that_stalls_is_closed(files, sent, monkeypatch):
    monkeypatch.setattr(optional_tls, "REQUEST_MS", 50)
    server = HttpServer(echo_scheme, "127.0.0.1:0", tls=Tls(files, "allow"))
    reader, writer = await asyncio.open_connection("127.0.0.1", await server.start())
    writer.write(sent)
    assert await reader.read() == b""
    writer.close()
    await server.stop()


def test_the_summary_names_current_hosts_or_else_the_last_one():
    now_s = 0.0
    clients = PlaintextClients(lambda: now_s)
    clients.record(["b", "a"])
    assert clients.summary() == "in use by a, b"
    now_s = 61.0
    clients.record(["b"])
    assert clients.summary() == "in use by b"
    now_s = 100.0
    assert clients.summary() == "last used by b at 1970-01-01 00:01:01 UTC"
    clients.record(f"host-{number:03}" for number in range(1_000))
    assert clients.summary().endswith(f" and {HOSTS_MAX - 5} more")


def test_only_a_port_with_optional_tls_has_a_notice(files):
    assert plaintext_notices(Tls(files)) == plaintext_notices(Tls(TlsFiles(ca_file=files.ca_file), "allow")) == {}


def test_a_mode_that_cannot_work_is_refused(files):
    with pytest.raises(ValueError, match="tls_mode allow has no effect without TLS files"):
        GatewaySettings(internal_token="token", tls_mode="allow")


@pytest.mark.parametrize(("mode", "scheme"), [("allow", "http"), ("prefer", "https"), ("require", "https")])
def test_armada_clients_are_sent_to_tls_once_services_use_it(files, mode, scheme):
    gateway = GatewaySettings(internal_token="token", tls_mode=mode, regatta_listen="db1:8443", **settings(files))
    assert gateway.regatta_url(8443) == f"{scheme}://db1:8443"
