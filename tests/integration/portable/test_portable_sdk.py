"""The parts of both clients that depend on the operating system."""

import asyncio
import errno
import gc
import socket
import ssl
import sys
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import flotta
import flotta_pytest
import pytest
from flotta import AsyncClient, Client, InvalidArgumentError, OutcomeUnknownError, UnavailableError
from flotta._async import connection, lock_heartbeat
from flotta._threads import Event
from flotta.transport import socket_watcher, targets
from flotta.transport.wire import describe
from flotta_runtime.library_errors import is_refused_in_handshake

from tests.harness.network.certificates import Authority
from tests.harness.waiting import wait_until
from tests.integration.portable.portable_gateway import ctrl_c_when

HOUR_MS = 3_600_000
LARGE = bytes(range(256)) * 1024


class LoopWithoutReaders(asyncio.SelectorEventLoop):
    def add_reader(self, *_):
        raise NotImplementedError

    add_writer = remove_reader = remove_writer = add_reader


@pytest.fixture(params=[asyncio.SelectorEventLoop, getattr(asyncio, "ProactorEventLoop", LoopWithoutReaders)])
def runner(request):
    with asyncio.Runner(loop_factory=request.param) as runner:
        yield runner


@pytest.fixture
def without_timers(monkeypatch):
    """Timers would hide a missed notification."""
    monkeypatch.setattr(connection, "TICK_S", 3_600)
    monkeypatch.setattr(socket_watcher, "_CHECK_S", 3_600)


@pytest.fixture
def authority(gateway, tmp_path):
    """The gateway uses TLS, with a certificate from this CA."""
    authority = Authority(tmp_path / "zertifikate-ü")
    pair = authority.sign("gateway")
    gateway.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    gateway.tls.load_cert_chain(pair.cert, pair.key)
    gateway.tls.set_alpn_protocols(["h2"])
    return authority


def test_threads_share_a_client(gateway):
    rows = {b"%d" % number: b"v%d" % number for number in range(16)} | {b"large": LARGE}
    address = gateway.address.replace("127.0.0.1", "localhost")
    with Client(address, timeout_ms=HOUR_MS) as client, ThreadPoolExecutor(4) as pool:
        list(pool.map(client.put, rows, rows.values()))
        assert {entry.key: entry.value for entry in pool.map(client.get, rows)} == rows
        with client.lock("job") as held, client.watch() as watch:
            assert held.is_held and dict(next(watch).rows) == rows
    wait_until(lambda: not gateway.connections)


def test_tasks_share_a_client(gateway, runner, without_timers, monkeypatch):
    monkeypatch.setattr(lock_heartbeat, "HEARTBEAT_EVERY_S", 0.05)
    rows = {b"%d" % number: b"v%d" % number for number in range(16)} | {b"large": LARGE}

    async def use():
        async with AsyncClient(timeout_ms=HOUR_MS) as client:
            await asyncio.gather(*map(client.put, rows, rows.values()))
            assert {entry.key: entry.value for entry in await asyncio.gather(*map(client.get, rows))} == rows
            async with client.lock("job") as held, client.watch() as watch:
                await asyncio.to_thread(wait_until, lambda: "KeepAlive" in gateway.calls)
                assert held.is_held and dict((await anext(watch)).rows) == rows
        await asyncio.to_thread(wait_until, lambda: not gateway.connections)

    runner.run(use())


def test_partial_send_resumes_when_socket_is_writable(gateway, runner, without_timers, monkeypatch):
    send = socket.socket.send

    async def use():
        async with AsyncClient(timeout_ms=HOUR_MS) as client:
            await client.put("k", "first")
            await asyncio.sleep(0.05)  # so that a watcher is most likely waiting only to read
            monkeypatch.setattr(socket.socket, "send", lambda sock, data, *flags: send(sock, data[:9], *flags))
            await client.put("k", "second")

    runner.run(use())
    assert gateway.rows == {b"k": b"second"}


def test_lost_connection_fails_call_and_is_replaced(gateway, runner, without_timers):
    gateway.unanswered.add("Put")

    async def use():
        async with AsyncClient(timeout_ms=HOUR_MS, idempotent_writes=False) as client:
            put = asyncio.create_task(client.put("k", "v"))
            await asyncio.to_thread(wait_until, lambda: gateway.calls)
            next(iter(gateway.connections)).shutdown(socket.SHUT_WR)
            with pytest.raises(OutcomeUnknownError):
                await put
            assert await client.get("k") is None

    runner.run(use())


@pytest.mark.parametrize("is_loop_closed", [False, True])
def test_watcher_closes_connection_of_abandoned_client(gateway, monkeypatch, is_loop_closed):
    monkeypatch.setattr(socket_watcher, "_CHECK_S", 0.02)
    monkeypatch.setattr("flotta.transport.core.IDLE_S", 3_600)
    with asyncio.Runner(loop_factory=LoopWithoutReaders) as runner:
        client = AsyncClient(timeout_ms=HOUR_MS)
        runner.run(client.put("k", "v"))
        assert gateway.connections
        if is_loop_closed:
            runner.close()
        else:
            del client
            runner.run(asyncio.sleep(2 * connection.TICK_S))  # its timer refers to the connection
            gc.collect()
        wait_until(lambda: not gateway.connections)


@pytest.mark.parametrize("method", ["Get", "Watch", "AcquireTransientLock"])
def test_ctrl_c_interrupts_blocking_call(gateway, method):
    gateway.unanswered.add(method)
    with Client(timeout_ms=HOUR_MS) as client:
        with ctrl_c_when(lambda: method in gateway.calls), pytest.raises(KeyboardInterrupt):
            client.get("k")
            with client.watch(), client.lock("job"):
                pass
        assert client.put("k", "v") == 1


def test_ctrl_c_interrupts_wait_for_another_thread():
    event = Event()
    with ctrl_c_when(lambda: event._waiters), pytest.raises(KeyboardInterrupt):
        event.wait(3_600)


def test_ctrl_c_interrupts_default_event_loop(gateway):
    gateway.unanswered.add("Get")

    async def use():
        async with AsyncClient(timeout_ms=HOUR_MS) as client:
            await client.get("k")

    with ctrl_c_when(lambda: gateway.calls), pytest.raises(KeyboardInterrupt):
        asyncio.run(use())


def test_mutual_tls(gateway, authority, runner):
    gateway.tls.load_verify_locations(authority.cert)
    gateway.tls.verify_mode = ssl.CERT_REQUIRED
    client = AsyncClient(tls=authority.files(authority.sign("client")), timeout_ms=HOUR_MS)
    runner.run(client.put("k", LARGE))
    assert runner.run(client.get("k")).value == LARGE
    runner.run(client.close())


def test_tls_trusts_only_the_system_cas(gateway, authority, monkeypatch):
    monkeypatch.setattr("flotta._core.requests.attempts.Attempts.has_time_for_pause", lambda _: False)
    url = f"flottas://{gateway.address}?timeout_ms={HOUR_MS}"
    if sys.platform == "win32":  # adding to the real store would change the machine
        der = ssl.PEM_cert_to_DER_cert(authority.cert.read_text())
        purposes = {ssl.Purpose.CLIENT_AUTH.oid}
        store = [(b"corrupt", "x509_asn", True), *ssl.enum_certificates("ROOT"), (der, "x509_asn", purposes)]
        monkeypatch.setattr(ssl, "enum_certificates", {"ROOT": store}.get)
    with Client(url) as client, pytest.raises(UnavailableError, match="CERTIFICATE_VERIFY_FAILED"):
        client.put("k", "v")
    if sys.platform == "win32":
        store[:-1] = []
        with pytest.raises(InvalidArgumentError, match="no trusted CAs"):
            Client(url)
        purposes.add(ssl.Purpose.SERVER_AUTH.oid)
    else:
        monkeypatch.setenv("SSL_CERT_FILE", str(authority.cert))
    with Client(url) as client:
        assert client.put("k", "v") == 1


@pytest.mark.parametrize("number", [errno.ECONNRESET, errno.ECONNABORTED])
def test_reset_is_recognised_in_any_language(number):
    assert is_refused_in_handshake(describe(OSError(number, "Die Verbindung wurde geschlossen")))


def test_unix_address_is_rejected_on_windows(monkeypatch):
    monkeypatch.setattr(targets, "sys", SimpleNamespace(platform="win32"))
    with pytest.raises(InvalidArgumentError, match="no Unix sockets on Windows"):
        Client("unix:gateway.sock")


def test_import_error_names_its_cause(monkeypatch):
    monkeypatch.delitem(vars(flotta), "Client")
    monkeypatch.setattr(flotta, "import_module", lambda _: socket.NO_SUCH_CONSTANT)
    with pytest.raises(ImportError, match="NO_SUCH_CONSTANT"):
        exec("from flotta import Client", {})


def test_fixtures_on_windows_ask_for_a_url(monkeypatch, tmp_path):
    monkeypatch.setattr("platform.system", lambda: "Windows")
    with pytest.raises(pytest.fail.Exception, match="need --flotta-url on Windows"):
        next(flotta_pytest._run_server(tmp_path, print))
