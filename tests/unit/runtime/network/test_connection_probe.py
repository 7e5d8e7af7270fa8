"""The stage at which a connection fails."""

import asyncio
import errno
import socket

import pytest
from flotta_cluster.health.connection_failures import ConnectionFailure, Stage
from flotta_runtime.network import connect_failures
from flotta_runtime.rpc.server import build_server
from flotta_runtime.security.connection_probe import PREFACE, blame_slow_network, probe_connection

from tests.harness.waiting import until

PONG = b"\0\0\x08\x06\x01\0\0\0\0" + bytes(8)


async def test_working_port_passes():
    server = build_server([], listen="127.0.0.1:0", token="t")
    address = f"127.0.0.1:{await server.start()}"
    try:
        assert await asyncio.to_thread(probe_connection, None, address, 30) is None
    finally:
        await server.stop(0)


@pytest.mark.parametrize(
    ("answer", "stage"),
    [
        (None, Stage.CLOSED),
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", Stage.OTHER_PROTOCOL),
        (b"", Stage.STALLED),
        (PONG, Stage.LARGE_PACKETS_LOST),
    ],
)
def test_stage_after_connecting(answer, stage):
    client, server = socket.socketpair()  # the answer is there before the probe reads, however busy the machine is
    with client, server, pytest.MonkeyPatch.context() as patch:
        client.settimeout(0.05)
        patch.setattr(socket, "create_connection", lambda *_: client)
        if answer is None:
            server.shutdown(socket.SHUT_WR)
        else:
            server.sendall(answer)
        assert probe_connection(None, "127.0.0.1:7000", 0.05) == ConnectionFailure(stage, "127.0.0.1")
        assert server.recv(len(PREFACE)) == PREFACE


def test_description_names_the_resolved_address():
    failure = ConnectionFailure(Stage.NOT_CONNECTED, "10.0.0.3", "timed out")
    assert failure.describe("db3:8001").startswith("db3 resolves to 10.0.0.3, where TCP does not connect (timed out)")
    assert failure.describe("10.0.0.3:8001") == failure.text


async def test_process_explains_only_current_failures(monkeypatch):
    monkeypatch.setattr(connect_failures, "FIRST_PROBE_S", 0)
    failures = connect_failures.ConnectFailures(None)
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{bound.getsockname()[1]}"
        await until(lambda: failures.explain([address]), "the probe ends")
        assert [failure.text for failure in failures.explain([address])] == [ConnectionFailure(Stage.REFUSED).text]
    assert failures.explain([]) == []


@pytest.mark.parametrize(("has_route", "words"), [(True, "no machine is up"), (False, "has no route to that address")])
def test_missing_route_is_told_from_a_silent_host(monkeypatch, has_route, words):
    def connect(connection, _place):
        if connection.type == socket.SOCK_STREAM or not has_route:
            raise OSError(errno.EHOSTUNREACH, "No route to host")

    monkeypatch.setattr(socket.socket, "connect", connect)
    failure = probe_connection(None, "127.0.0.1:7000", 30)
    assert failure.stage is Stage.NOT_CONNECTED
    assert words in failure.text


@pytest.mark.parametrize(
    ("code", "stage", "words"),
    [
        (errno.EADDRNOTAVAIL, Stage.NOT_SENT, "the connecting machine has no free ephemeral port"),
        (errno.EMFILE, Stage.NOT_SENT, "no more open files"),
        (errno.EPERM, Stage.NOT_SENT, "firewall rules for outgoing packets"),
        (errno.ETIMEDOUT, Stage.NOT_CONNECTED, "no machine is up"),
    ],
)
def test_local_error_is_not_blamed_on_the_other_machine(monkeypatch, code, stage, words):
    def connect(connection, _place):
        if connection.type == socket.SOCK_STREAM:
            raise OSError(code, "as the test wants it")

    monkeypatch.setattr(socket.socket, "connect", connect)
    failure = probe_connection(None, "127.0.0.1:7000", 30)
    assert (failure.stage, failure.has_connected) == (stage, False)
    assert words in failure.text


@pytest.mark.parametrize(
    ("stage", "connect_s", "expected"),
    [
        (Stage.STALLED, 0.001, Stage.STALLED),
        (Stage.STALLED, 0.3, Stage.SLOW),
        (Stage.LARGE_PACKETS_LOST, 0.3, Stage.SLOW),
        (Stage.TLS_FAILED, 0.3, Stage.TLS_FAILED),
    ],
)
def test_timeout_on_a_slow_path_is_not_blamed_on_the_process(stage, connect_s, expected):
    assert blame_slow_network(ConnectionFailure(stage, "10.0.0.1"), connect_s).stage is expected
