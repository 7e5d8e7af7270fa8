"""Locks of Primatomic's client, and `client.lock`, against a real cluster: what threads, connections and closed clients
do to them."""

from __future__ import annotations

import asyncio
import os
import pickle
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import flotta
import grpc
import pytest
from flotta import primatomic
from flotta._core.requests.rpc_failures import error_name
from flotta._sync import client_locks
from flotta_cluster.tables.namespaces import LOCK_NAMESPACE
from flotta_proto.primatomic.locks_pb2 import AcquireLockRequest, ReleaseLockRequest
from flotta_proto.primatomic.locks_pb2_grpc import LockServiceStub

from tests.harness.cluster.dev_process import dev

APP = "app"
GREENLETS = """
import sys

import gevent
from flotta import primatomic

client, inside = primatomic.Client(sys.argv[1]), []


def work(number):
    with client.lock("app", "greenlets") as held:
        inside.append(number)
        gevent.sleep(0.02)
        assert inside == [number] and held.is_held
        inside.remove(number)


waiting = [gevent.spawn(work, number) for number in range(15)]  # more than gevent's pool has threads at first
gevent.joinall(waiting, raise_error=True)
print(sum(one.successful() for one in waiting))
"""


@pytest.fixture(scope="module")
def gateway(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with dev(Path(tmp_path_factory.mktemp("locks")) / "data", "--shards", "1") as run:
        run.announced()
        where = run.endpoints()["gateway"]
        with primatomic.Client(where) as client:
            client.create_namespace(APP)
        yield where


@pytest.fixture
def client(gateway: str) -> Iterator[primatomic.Client]:
    with primatomic.Client(gateway) as client:
        yield client


def test_threads_sharing_a_client_exclude_each_other(client: primatomic.Client) -> None:
    client.put_key(APP, "counter", b"0")

    def count() -> None:
        for _ in range(5):
            with client.lock(APP, "counting") as held:
                held.put_key("counter", b"%d" % (int(client.get_key(APP, "counter")) + 1))

    threads = [threading.Thread(target=count) for _ in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert client.get_key(APP, "counter") == b"40"


def test_long_waiter_gets_the_lock_on_release(client: primatomic.Client) -> None:
    client.create_lock(APP, "long")
    first = client.acquire_lock(APP, "long")
    with pytest.raises(primatomic.FailedPrecondition, match="already"):
        client.acquire_lock(APP, "long")
    tokens: list[int] = []

    def wait() -> None:
        with client.lock(APP, "long") as held:
            tokens.append(held.token)
            assert held.is_held

    thread = threading.Thread(target=wait)
    thread.start()
    time.sleep(2.5)  # longer than the first request waits
    assert not tokens
    client.release_lock(APP, "long")
    thread.join()
    assert tokens[0] > first
    with pytest.raises(primatomic.FailedPrecondition):
        client.release_lock(APP, "long")


def test_acquiring_a_busy_lock_times_out(client: primatomic.Client, gateway: str) -> None:
    with client.lock(APP, "busy"), primatomic.Client(gateway) as other:
        assert other.acquire_lock(APP, "busy", timeout_ms=0) == other.acquire_lock(APP, "busy", timeout_ms=100) == 0
        with pytest.raises(primatomic.DeadlineExceeded), other.lock(APP, "busy", timeout_ms=100):
            raise AssertionError("two clients have the lock")
    with primatomic.Client(gateway) as other, other.lock(APP, "busy", timeout_ms=0) as held:
        assert held.is_held


def test_using_a_lost_lock_raises(client: primatomic.Client) -> None:
    with pytest.raises(primatomic.FailedPrecondition), client.lock(APP, "lost") as held:
        assert client.force_release_lock(APP, "lost")
        with pytest.raises(primatomic.FailedPrecondition) as caught:
            held.put_key("k", b"v")
        refusal = caught.value
        with pytest.raises(primatomic.FailedPrecondition):
            held.delete_key("k")
    assert error_name(refusal) == "LOCK_LOST"
    assert f"token {held.token}" in str(refusal)  # older clients look for these words


def test_holder_is_visible_and_is_notified_of_loss(client: primatomic.Client) -> None:
    lost = threading.Event()
    with pytest.raises(primatomic.FailedPrecondition), client.lock(APP, "seen", on_lost=lost.set) as held:
        description = client.describe_lock(APP, "seen")
        assert (description.holders, description.waiting, description.token) == (1, 0, held.token)
        assert description.held_by == (f"anonymous at {socket.gethostname()}:{os.getpid()}",)
        assert client.force_release_lock(APP, "seen")
        assert lost.wait(30)
    assert client.describe_lock(APP, "seen").held_by == ()
    client.create_rw_lock(APP, "seen by readers")
    assert client.describe_rw_lock(APP, "seen by readers").holders == 0
    with pytest.raises(primatomic.NotFound):
        client.describe_lock(APP, "none")


def test_a_closed_client_has_no_locks(client: primatomic.Client, gateway: str) -> None:
    with primatomic.Client(gateway) as other:
        other.create_lock(APP, "closed")
        assert other.acquire_lock(APP, "closed")
    assert client.acquire_lock(APP, "closed", timeout_ms=0)


def test_lock_with_a_ttl_is_renewed(client: primatomic.Client, gateway: str) -> None:
    with client.lock(APP, "renewed", ttl_ms=2_500) as held, primatomic.Client(gateway) as other:
        assert other.acquire_lock(APP, "renewed", timeout_ms=3_000) == 0
        assert held.is_held
        held.put_key("k", b"v")


def test_plain_client_holds_locks_while_connected(client: primatomic.Client, gateway: str) -> None:
    client.create_lock(APP, "plain")
    ask = AcquireLockRequest(namespace=APP, key="plain")
    with grpc.insecure_channel(gateway) as channel:
        stub = LockServiceStub(channel)
        assert stub.AcquireLock(ask).acquired
        assert stub.ReleaseLock(ReleaseLockRequest(namespace=APP, key="plain")).released
        assert stub.AcquireLock(ask).acquired
        assert client.acquire_lock(APP, "plain", timeout_ms=2_500) == 0
    assert client.acquire_lock(APP, "plain", timeout_ms=8_000)


def test_read_locks_are_shared_and_write_locks_exclusive(client: primatomic.Client, gateway: str) -> None:
    client.create_rw_lock(APP, "data")
    with primatomic.Client(gateway) as other:
        assert client.acquire_rw_lock(APP, "data") and other.acquire_rw_lock(APP, "data")
        with primatomic.Client(gateway) as writer:
            assert writer.acquire_rw_lock(APP, "data", timeout_ms=0, write=True) == 0
            client.release_rw_lock(APP, "data")
            other.release_rw_lock(APP, "data")
            assert writer.acquire_rw_lock(APP, "data", timeout_ms=0, write=True)


def test_cancelled_wait_blocks_no_other_waiter(gateway: str) -> None:
    gave_up = asyncio.Event()

    class Observed(primatomic.AsyncClient):
        async def _give_up(self, held: Any) -> None:
            await super()._give_up(held)
            gave_up.set()

    async def wait(client: primatomic.AsyncClient) -> None:
        async with client.lock(APP, "cancelled"):
            raise AssertionError("two clients have the lock")

    async def run() -> None:
        async with primatomic.AsyncClient(gateway) as client, Observed(gateway) as other:
            async with client.lock(APP, "cancelled"), asyncio.timeout(60):
                waiting = asyncio.create_task(wait(other))
                while not (await client.describe_lock(APP, "cancelled")).waiting:  # noqa: ASYNC110 - remote state
                    await asyncio.sleep(0.02)
                waiting.cancel()
                with pytest.raises(asyncio.CancelledError):
                    await waiting
                await gave_up.wait()  # in the background
                assert (await client.describe_lock(APP, "cancelled")).waiting == 0
            async with client.lock(APP, "cancelled", timeout_ms=60_000):
                pass

    asyncio.run(run())


def test_many_waiters_block_no_other_call(gateway: str) -> None:
    """Of one connection."""

    async def run() -> None:
        async with primatomic.AsyncClient(gateway, timeout_ms=60_000) as client:

            async def use() -> None:
                async with client.lock(APP, "popular"):
                    pass

            async with client.lock(APP, "popular"):
                waits = [asyncio.create_task(use()) for _ in range(300)]
                await asyncio.sleep(2)  # after a short first request, each waits in one that lasts for minutes
                await asyncio.gather(*(client.put_key(APP, f"key-{number}", b"v") for number in range(200)))
                assert not any(wait.done() for wait in waits)
            await asyncio.gather(*waits)

    asyncio.run(run())


def test_async_client_supports_locks(gateway: str) -> None:
    async def run() -> list[int]:
        order: list[int] = []
        async with primatomic.AsyncClient(gateway) as client:

            async def work(number: int) -> None:
                async with client.lock(APP, "tasks") as held:
                    await held.put_key("k", b"%d" % number)
                    order.append(held.token)

            async with asyncio.TaskGroup() as tasks:
                for number in range(20):
                    tasks.create_task(work(number))
        return order

    tokens = asyncio.run(run())
    assert len(tokens) == 20 and tokens == sorted(set(tokens))


@pytest.mark.parametrize(
    "imported", ["", "import flotta.primatomic"], ids=["patched first", "as gunicorn --preload does"]
)
def test_waiting_greenlets_do_not_block_the_holder(gateway: str, imported: str) -> None:
    program = f"{imported}\nfrom gevent import monkey\nmonkey.patch_all()\n{GREENLETS}"
    command = [sys.executable, "-W", "ignore", "-c", program, gateway]  # gevent warns of a late patch
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert (done.stdout, done.stderr, done.returncode) == ("15\n", "", 0)


# --- `client.lock`


@pytest.fixture
def sdk(gateway: str) -> Iterator[flotta.Client]:
    with flotta.Client(gateway, timeout_ms=30_000) as client:
        yield client


def test_client_lock_excludes_threads_and_leaves_nothing(sdk: flotta.Client, client: primatomic.Client) -> None:
    tokens: list[int] = []

    def count() -> None:
        for _ in range(3):
            with sdk.lock("counting") as held:
                tokens.append(held.token)
                before = sdk.get("count")
                sdk.put("count", str(int(before.value) + 1 if before else 1))

    threads = [threading.Thread(target=count) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    entry = sdk.get("count")
    assert entry is not None and entry.value == b"12" and tokens == sorted(set(tokens))
    with pytest.raises(primatomic.NotFound):
        client.describe_lock(LOCK_NAMESPACE, "counting")


def test_client_lock_reports_its_loss(sdk: flotta.Client, client: primatomic.Client) -> None:
    lost = threading.Event()
    with pytest.raises(flotta.LockLostError, match="'lost'"), sdk.lock("lost", ttl_ms=2_000, on_lost=lost.set) as held:
        client.force_release_lock(LOCK_NAMESPACE, "lost")
        assert lost.wait(30) and not held.is_held
    with pytest.raises(flotta.LockLostError), sdk.lock("lost"):  # before any heartbeat
        client.force_release_lock(LOCK_NAMESPACE, "lost")
    with pytest.raises(KeyError) as raised, sdk.lock("lost"):
        client.force_release_lock(LOCK_NAMESPACE, "lost")
        raise KeyError
    assert "was lost" in raised.value.__notes__[0]


def test_closing_a_client_releases_client_lock(sdk: flotta.Client, gateway: str) -> None:
    closing, lost = flotta.Client(gateway, timeout_ms=30_000), threading.Event()
    with pytest.raises(flotta.LockLostError), closing.lock("closed", on_lost=lost.set):
        closing.close()
        with sdk.lock("closed", timeout_ms=0) as held:
            assert lost.is_set() and held.is_held


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_copies_and_children_do_not_inherit_client_lock(sdk: flotta.Client) -> None:
    block = sdk.lock("copied")
    with block as held:
        with pickle.loads(pickle.dumps(sdk)) as copy, pytest.raises(flotta.LockTimeoutError):
            copy.lock("copied", timeout_ms=0).__enter__()
        if not (child := os.fork()):
            try:
                block.__exit__(None, None, None)
                sdk.close()
                os._exit(0)
            finally:
                os._exit(1)
        assert os.waitpid(child, 0)[1] == 0 and held.is_held


def test_client_lock_stops_renewing_if_an_interrupt_skips_its_exit(sdk: flotta.Client) -> None:
    block = sdk.lock("interrupted", ttl_ms=1_000)
    exit_of_statement = block.__exit__  # as `with` looks it up
    first = block.__enter__()
    del exit_of_statement
    with sdk.lock("interrupted", timeout_ms=30_000) as second:
        assert second.token > first.token and not first.is_held


def test_a_cancelled_task_gives_up_client_lock(gateway: str) -> None:
    async def run() -> None:
        async with flotta.AsyncClient(gateway, timeout_ms=30_000) as client:
            entered = asyncio.Event()

            async def hold() -> None:
                async with client.lock("cancelled"):
                    entered.set()
                    await asyncio.Event().wait()

            holder = asyncio.create_task(hold())
            await entered.wait()
            with pytest.raises(flotta.LockTimeoutError, match="'cancelled' was not available within 20 ms"):
                await client.lock("cancelled", timeout_ms=20).__aenter__()
            holder.cancel()
            await asyncio.wait([holder])
            async with client.lock("cancelled", timeout_ms=0) as held:
                assert isinstance(held, flotta.AsyncHeldLock) and held.is_held
            assert not held.is_held

    asyncio.run(run())


def test_client_lock_errors_name_the_problem(sdk: flotta.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    wrong: list[dict[str, Any]] = [{"name": ""}, {"name": "x" * 1_001}, {"name": 7}, {"ttl_ms": -1}, {"on_lost": 1}]
    for given in (*wrong, {"timeout_ms": "1"}):
        with pytest.raises(flotta.InvalidArgumentError, match=f"^{next(iter(given))}"):
            sdk.lock(**{"name": "valid", **given})
    known = client_locks._HOLDERS["AcquireTransientLock"]  # an older gateway does not know the path
    monkeypatch.setitem(client_locks._HOLDERS, "AcquireTransientLock", known._replace(path=f"{known.path}Unknown"))
    with pytest.raises(flotta.InvalidArgumentError, match=r"does not support client\.lock; upgrade it"):
        sdk.lock("older").__enter__()


def test_only_client_lock_loads_the_modules_for_locks() -> None:
    program = """
import sys, flotta
client = flotta.Client("localhost:1")
client.close()
assert not [name for name in sys.modules if name.startswith("flotta.") and ("lock" in name or "primatomic" in name)]
client.lock("unsent")
assert "flotta._sync.locks" in sys.modules
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)
