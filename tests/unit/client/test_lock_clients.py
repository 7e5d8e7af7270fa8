"""Locks of Primatomic's client with threads, forks, event loops and cancelled tasks. The cluster is a fake."""

from __future__ import annotations

import asyncio
import gc
import logging
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path
from queue import Queue
from typing import Any

import pytest
from flotta import primatomic
from flotta._async.lock_heartbeat import HEARTBEAT_EVERY_S
from flotta._core import lock_lease
from flotta._sync.channels import Channels
from flotta.transport.calls import Rpc
from flotta.transport.status import Code, RpcError, lost
from flotta_proto.primatomic import locks_pb2 as pb

from tests.harness.manual_clock import ManualClock
from tests.harness.waiting import wait_until

pytestmark = pytest.mark.slow

LIFE_MS = 300


def answer(method: str, ttl_ms: int = 0) -> Any:
    """What the cluster says to a client that gets everything."""
    if method == "AcquireLock":
        return pb.AcquireLockResponse(acquired=True, token=7, ttl_ms=ttl_ms)
    kinds = {"KeepAlive": pb.KeepAliveResponse, "ReleaseLock": pb.ReleaseLockResponse}
    return kinds.get(method, pb.CreateLockResponse)()


class Noted(primatomic.Client):
    """Writes down each call: the method, and the locks that it keeps alive."""

    def __init__(self, notes: Path) -> None:
        super().__init__("localhost")
        self.notes = notes

    def _call(self, method: str, kind: Any, **how: Any) -> Any:
        with self.notes.open("a") as file:
            file.write(f"{method} {' '.join(one.key for one in how.get('held', ()))}\n")
        return answer(method, LIFE_MS if "short" in how.get("key", "") else 0)

    def calls_to(self, method: str) -> list[str]:
        return [line for line in self.notes.read_text().splitlines() if line.startswith(method)]


@pytest.fixture
def client(tmp_path: Path) -> Noted:
    return Noted(tmp_path / "notes")


@pytest.fixture
def lasting_leases(monkeypatch: pytest.MonkeyPatch) -> None:
    """Heartbeats are as frequent as `LIFE_MS` requires, but one that is late on a busy machine loses no lock."""
    monkeypatch.setattr("flotta._core.lock_lease.TRUSTED_SHARE", 30_000 / LIFE_MS)


@pytest.mark.usefixtures("lasting_leases")
def test_short_ttl_lock_is_renewed_regardless_of_earlier_locks(client: Noted, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("_sync.lock_heartbeat.HEARTBEAT_EVERY_S", "_core.lock_lease.SILENT_S", "_sync.locks.SILENT_S"):
        monkeypatch.setattr(f"flotta.{name}", 3_600.0)  # a heartbeat on the first lock's schedule is too late
    with client.lock("app", "first"):
        pass
    with client.lock("app", "short") as held:
        wait_until(lambda: not held.is_held or client.calls_to("KeepAlive short"), timeout_s=120)
        assert held.is_held
    client.close()


@pytest.mark.parametrize("loses_an_answer", [False, True])
def test_failed_try_ends_its_claim_if_a_copy_may_still_arrive(
    monkeypatch: pytest.MonkeyPatch, loses_an_answer: bool
) -> None:
    methods: list[str] = []

    def call(_channels: object, _address: str, rpc: Rpc, *_: object) -> Rpc:
        methods.append(rpc.path.rpartition("/")[2])
        if loses_an_answer and len(methods) == 1:
            raise lost("the connection broke")
        rpc.reply = b""  # not acquired
        return rpc

    monkeypatch.setattr(Channels, "call", call)
    with primatomic.Client("127.0.0.1:1") as client:
        assert client.acquire_lock("app", "jobs", timeout_ms=0) == 0
    assert methods == (["AcquireLock", "AcquireLock", "ReleaseLock"] if loses_an_answer else ["AcquireLock"])


def in_a_forked_child(work: Callable[[], object]) -> None:
    """What `work` does there; it must end well."""
    child = os.fork()
    if not child:
        try:
            work()
        except BaseException:
            traceback.print_exc()
            os._exit(1)
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0


def test_forked_child_never_acts_on_its_parents_locks(client: Noted) -> None:
    with client.lock("app", "jobs") as held:
        in_a_forked_child(client.close)
        assert not client.calls_to("ReleaseLock") and held.is_held
    assert len(client.calls_to("ReleaseLock")) == 1
    client.close()


def test_forked_child_closes_nothing_that_its_parent_opened(client: Noted) -> None:
    def release() -> None:
        with pytest.raises(primatomic.FailedPrecondition, match="'jobs' belongs to the process from which"):
            held.release()

    context = client.lock("app", "jobs")
    held = context.__enter__()
    in_a_forked_child(release)
    in_a_forked_child(lambda: context.__exit__(None, None, None))
    assert not client.calls_to("ReleaseLock") and held.is_held
    context.__exit__(None, None, None)
    assert len(client.calls_to("ReleaseLock")) == 1


def test_one_thread_renews_all_locks_and_exits_after_the_last(client: Noted) -> None:
    before = set(threading.enumerate())
    barrier = threading.Barrier(13, timeout=60)

    def work() -> None:
        barrier.wait()
        with client.lock("app", "jobs"):
            barrier.wait()
            barrier.wait()

    def wait_for_other_threads(count: int) -> None:
        """Threads that lost the race to keep the schedule need a moment to end."""
        end_s = time.monotonic() + 30
        while len(others := set(threading.enumerate()) - before - set(workers)) != count:
            assert time.monotonic() < end_s, others
            time.sleep(0.005)

    for _ in range(2):  # the last lock of one round is not that of the client
        workers = [threading.Thread(target=work) for _ in range(12)]
        for thread in workers:
            thread.start()
        barrier.wait()
        barrier.wait()
        wait_for_other_threads(1)
        barrier.wait()
        for thread in workers:
            thread.join()
        wait_for_other_threads(0)


def test_newer_acquisition_replaces_a_lost_one(client: Noted) -> None:
    client.acquire_lock("app", "jobs")
    client.acquire_lock("app", "jobs")  # the first one was taken away by force
    assert len(client._here().held()) == 1
    client.release_lock("app", "jobs")
    assert not client._here().held()
    client.close()


def test_closing_without_a_gateway_takes_one_call(client: Noted, monkeypatch: pytest.MonkeyPatch) -> None:
    for number in range(5):
        client.acquire_lock("app", f"key-{number}")
    calls = []

    def gone(method: str, kind: Any, **how: Any) -> Any:
        calls.append(method)
        raise primatomic.Unavailable("nobody answers")

    monkeypatch.setattr(client, "_call", gone)
    client.close()
    assert calls == ["ReleaseLock"]


def test_closing_reports_every_loss_before_it_waits_for_a_gateway(
    client: Noted, monkeypatch: pytest.MonkeyPatch
) -> None:
    lost: Queue[str] = Queue()
    held = [client.lock("app", key, on_lost=partial(lost.put, key)).__enter__() for key in "abc"]

    def gone(method: str, kind: Any, **how: Any) -> Any:
        assert method == "KeepAlive" or not any(lock.is_held for lock in held)
        raise primatomic.Unavailable("nobody answers")

    monkeypatch.setattr(client, "_call", gone)
    client.close()
    assert {lost.get(timeout=30) for _ in held} == set("abc")


@pytest.mark.parametrize("first_out", [0, 1])
def test_threads_sharing_a_lock_release_only_their_own_acquisitions(client: Noted, first_out: int) -> None:
    """The second thread gets in because the first has lost the lock."""
    lock = client.lock("app", "jobs")
    with ThreadPoolExecutor(1) as first, ThreadPoolExecutor(1) as second:
        threads = [first, second]
        held = [thread.submit(lock.__enter__).result() for thread in threads]
        threads.pop(first_out).submit(lock.__exit__, None, None, None).result()
        assert not held.pop(first_out).is_held and held[0].is_held
        threads[0].submit(lock.__exit__, None, None, None).result()
    assert not client._here().held()


def test_another_thread_may_exit_the_with_block(client: Noted) -> None:
    lock = client.lock("app", "jobs")
    with ThreadPoolExecutor(1) as thread:
        held = thread.submit(lock.__enter__).result()
    lock.__exit__(None, None, None)
    assert not held.is_held and client.calls_to("ReleaseLock")


async def test_tasks_sharing_a_lock_release_only_their_own_acquisitions() -> None:
    class Generous(primatomic.AsyncClient):
        async def _call(self, method: str, kind: Any, **how: Any) -> Any:
            return answer(method)

    async def work(turns: int) -> bool:
        async with lock as held:
            for _ in range(turns):
                await asyncio.sleep(0)
            return held.is_held

    async with Generous("localhost") as client:
        lock = client.lock("app", "jobs")
        assert await asyncio.gather(work(10), work(5), work(15)) == [True] * 3
        assert not client._here().held()


def test_failed_release_does_not_hide_the_original_error(client: Noted, monkeypatch: pytest.MonkeyPatch) -> None:
    def gone(method: str, kind: Any, **how: Any) -> Any:
        if method == "ReleaseLock":
            raise primatomic.Unavailable("nobody answers")
        return answer(method)

    monkeypatch.setattr(client, "_call", gone)
    with pytest.raises(ValueError, match="the work failed") as failed, client.lock("app", "jobs"):
        raise ValueError("the work failed")
    assert failed.value.__notes__ == ["the lock 'jobs' was not released: nobody answers"]
    with pytest.raises(primatomic.Unavailable), client.lock("app", "jobs"):
        pass


def test_unanswered_heartbeats_call_on_lost_once(client: Noted, monkeypatch: pytest.MonkeyPatch) -> None:
    notifications: Queue[object] = Queue()

    def silent(method: str, kind: Any, **how: Any) -> Any:
        if method == "KeepAlive":
            raise primatomic.Unavailable("nobody answers")
        return answer(method, LIFE_MS)

    def lost() -> None:
        notifications.put(held.is_held)
        client.close()
        raise ValueError("the program's own")

    monkeypatch.setattr(client, "_call", silent)
    monkeypatch.setattr(logging.getLogger("flotta"), "exception", lambda *said: notifications.put(said))
    with client.lock("app", "short", on_lost=lost) as held:
        assert notifications.get(timeout=30) is False
        assert notifications.get(timeout=30) == ("%s failed", "on_lost of the lock 'short'")
    assert notifications.empty()


def refusal(name: str) -> primatomic.FailedPrecondition:
    """The error for a gateway's FAILED_PRECONDITION with this name."""
    error = primatomic.FailedPrecondition("refused")
    error.__cause__ = RpcError(Code.FAILED_PRECONDITION, "refused", {"x-flotta-error": name})
    return error


@pytest.mark.parametrize(("why", "is_held"), [("LOCK_LOST", False), ("PRECONDITION_FAILED", True)])
def test_only_a_token_rejection_means_the_lock_is_lost(
    client: Noted, monkeypatch: pytest.MonkeyPatch, why: str, is_held: bool
) -> None:
    def refusing(method: str, kind: Any, **how: Any) -> Any:
        if method == "PutKey":
            raise refusal(why)
        return answer(method)

    monkeypatch.setattr(client, "_call", refusing)
    with client.lock("app", "jobs", ttl_ms=30_000) as held:
        with pytest.raises(primatomic.FailedPrecondition):
            held.put_key("k", b"v")
        assert (held.is_held, held.lost, held.ttl_ms, held.read_write) == (is_held, not is_held, 30_000, False)
    client.close()


@pytest.mark.usefixtures("lasting_leases")
def test_released_lock_is_not_reported_as_lost(client: Noted) -> None:
    notifications: Queue[str] = Queue()
    with client.lock("app", "short", on_lost=lambda: notifications.put("released")):
        pass
    with client.lock("app", "jobs", on_lost=lambda: notifications.put("closed")):
        client.close()
    assert notifications.get(timeout=30) == "closed" and notifications.empty()


@pytest.mark.parametrize("waits", [True, False], ids=["waits", "exits"])
@pytest.mark.usefixtures("lasting_leases")
def test_on_lost_callback_cannot_stop_other_renewals(
    client: Noted, monkeypatch: pytest.MonkeyPatch, waits: bool
) -> None:
    called, renewed = threading.Event(), threading.Event()

    def losing(method: str, kind: Any, **how: Any) -> Any:
        if method != "KeepAlive":
            return answer(method, LIFE_MS)
        if called.is_set():
            renewed.set()
        return pb.KeepAliveResponse(lost=[one.claim for one in how["held"] if one.key == "lost"])

    def lost() -> None:
        called.set()
        if waits:
            renewed.wait(30)
        sys.exit("the lock is lost")

    monkeypatch.setattr(client, "_call", losing)
    with client.lock("app", "lost", on_lost=lost), client.lock("app", "good"):
        assert called.wait(30) and renewed.wait(10)
    client.close()


def test_fenced_write_calls_on_lost_in_another_thread(client: Noted, monkeypatch: pytest.MonkeyPatch) -> None:
    notifications: Queue[threading.Thread] = Queue()

    def refusing(method: str, kind: Any, **how: Any) -> Any:
        if method == "PutKey":
            raise refusal("LOCK_LOST")
        return answer(method)

    monkeypatch.setattr(client, "_call", refusing)
    with client.lock("app", "jobs", on_lost=lambda: notifications.put(threading.current_thread())) as held:
        with pytest.raises(primatomic.FailedPrecondition):
            held.put_key("k", b"v")
        assert notifications.get(timeout=30) is not threading.current_thread()
    client.close()


def test_hung_gateway_leaves_time_to_try_another(client: Noted, monkeypatch: pytest.MonkeyPatch) -> None:
    asked: Queue[float] = Queue()

    def noting(method: str, kind: Any, **how: Any) -> Any:
        if method == "KeepAlive":
            asked.put(how.get("most_ms", client._timeout_ms))
        return answer(method, LIFE_MS)

    monkeypatch.setattr(client, "_call", noting)
    with client.lock("app", "jobs"):
        most_ms = asked.get(timeout=30)
    assert HEARTBEAT_EVERY_S + most_ms / 1000 + HEARTBEAT_EVERY_S < lock_lease.SILENT_S
    client.close()


def test_hung_gateway_does_not_block_loss_notification(client: Noted, monkeypatch: pytest.MonkeyPatch) -> None:
    lost = threading.Event()

    def hanging(method: str, kind: Any, **how: Any) -> Any:
        if method == "KeepAlive":
            lost.wait(how.get("most_ms", 60_000) / 1000)
            raise primatomic.Unavailable("nobody answers")
        return answer(method, LIFE_MS)

    monkeypatch.setattr(client, "_call", hanging)
    with client.lock("app", "jobs", on_lost=lost.set):
        assert lost.wait(30)
    client.close()


class Slow(primatomic.AsyncClient):
    """The lock lasts for less time than it takes to hear of it."""

    def __init__(self) -> None:
        super().__init__("localhost")
        self.calls: list[str] = []

    async def _call(self, method: str, kind: Any, **how: Any) -> Any:
        self.calls.append(method)
        await asyncio.sleep({"AcquireLock": 0.15, "KeepAlive": 0.15}.get(method, 0))
        return answer(method, 100)


@pytest.mark.parametrize("timeout_s", [0.05, 0.2], ids=["while it waits", "while it asks whether it has it"])
async def test_cancelled_task_leaves_no_lock(timeout_s: float) -> None:
    client = Slow()
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(timeout_s), client.lock("app", "jobs"):
            raise AssertionError("it has the lock")
    await asyncio.sleep(0.05)
    assert not client._here().held() and client.calls[-1] == "ReleaseLock"
    await client.close()


@pytest.mark.parametrize("says", ["lost", "kept", "nothing"])
async def test_lock_lost_before_the_grant_arrives_is_not_acquired(says: str) -> None:
    class Late(Slow):
        async def _call(self, method: str, kind: Any, **how: Any) -> Any:
            found = await super()._call(method, kind, **how)
            if method != "KeepAlive" or says == "kept":  # kept, but for less time than this answer took
                return found
            if says == "nothing":
                raise primatomic.Unavailable("nobody answers")
            return pb.KeepAliveResponse(lost=[one.claim for one in how["held"]])

    client = Late()
    notifications: list[str] = []
    expected = r"'jobs' was lost before .* longer than the lock lasts \(0.1 s\)|nobody answers"
    with pytest.raises(primatomic.PrimatomicError, match=expected):
        async with client.lock("app", "jobs", on_lost=lambda: notifications.append("lost")):
            raise AssertionError("it has the lock")
    if says == "kept":  # nothing renews this one, and it is known to be held when the answer is made
        assert await client.acquire_lock("app", "jobs") == 7
    else:
        with pytest.raises(primatomic.PrimatomicError, match=expected):
            await client.acquire_lock("app", "jobs")
    await client.close()
    assert client.calls[-1] == "ReleaseLock" and not notifications


@pytest.mark.parametrize("closes", [True, False])
async def test_cancelled_release_still_completes(closes: bool) -> None:
    released = asyncio.Event()

    class Leaving(primatomic.AsyncClient):
        async def _call(self, method: str, kind: Any, **how: Any) -> Any:
            if method == "ReleaseLock":
                await asyncio.sleep(0.05)
                released.set()
            return answer(method)

    client = Leaving("localhost")
    context = client.lock("app", "jobs")
    await context.__aenter__()
    leaving = asyncio.create_task(context.__aexit__(None, None, None))
    await asyncio.sleep(0)
    leaving.cancel()
    with pytest.raises(asyncio.CancelledError):
        await leaving
    assert not released.is_set()
    if closes:
        await client.close()
        assert released.is_set()
    async with asyncio.timeout(10):
        await released.wait()


@pytest.mark.usefixtures("lasting_leases")
async def test_locks_are_renewed_after_all_tasks_are_cancelled() -> None:
    renewed = asyncio.Event()

    class Renewing(primatomic.AsyncClient):
        async def _call(self, method: str, kind: Any, **how: Any) -> Any:
            if any(one.key == "second" for one in how.get("held", ())):
                renewed.set()
            return answer(method, LIFE_MS)

    client = Renewing("localhost")
    async with client.lock("app", "first"):
        others = asyncio.all_tasks() - {asyncio.current_task()}
        for task in others:
            task.cancel()
        await asyncio.wait(others)
        async with client.lock("app", "second"), asyncio.timeout(10):
            await renewed.wait()
    await client.close()


def test_a_client_of_two_event_loops_is_closed_in_one() -> None:
    class Quick(primatomic.AsyncClient):
        async def _call(self, method: str, kind: Any, **how: Any) -> Any:
            return answer(method)

    client = Quick("localhost")

    async def use(*, closes: bool) -> None:
        async with client.lock("app", "jobs"):
            await asyncio.sleep(0)
        if closes:
            await client.close()

    asyncio.run(use(closes=False))
    asyncio.run(use(closes=True))


def test_lock_is_lost_after_a_full_lease_without_replies(monkeypatch: pytest.MonkeyPatch) -> None:
    now_s = 100.0
    monkeypatch.setattr(lock_lease, "now_s", lambda: now_s)
    lease = lock_lease.Lease("app", "jobs", "session", read_write=False, renew=True)
    now_s += lock_lease.SILENT_S - 0.3
    assert lease.is_held
    now_s += 0.2
    assert not lease.is_held, "the cluster's clock may be 1% ahead by now"


async def test_a_lease_covers_a_grant_between_two_requests(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = ManualClock()
    monkeypatch.setattr(lock_lease, "SYSTEM_CLOCK", clock)

    class Delayed(primatomic.AsyncClient):
        async def _call(self, method: str, kind: Any, **how: Any) -> Any:
            if method == "AcquireLock" and not clock.elapsed_ms():
                clock.advance(2_500)  # the grant comes at 1,100 ms, while this reply is on its way
                return pb.AcquireLockResponse(acquired=False)
            return answer(method, 6_000)

    async with Delayed("localhost") as client, client.lock("app", "jobs") as held:
        assert held.is_held
        clock.advance(1_100 + 6_000 - 2_500)
        assert not held.is_held


def test_locks_of_an_unreferenced_client_expire(tmp_path: Path) -> None:
    def fail_with_a_lock() -> None:
        client = Noted(tmp_path / "notes")
        client.acquire_lock("app", "short")
        threads.update(threading.enumerate())
        raise ValueError("before the release")

    before, threads = set(threading.enumerate()), set[threading.Thread]()
    with suppress(ValueError):
        fail_with_a_lock()
    assert threads - before
    for thread in threads - before:
        thread.join(30)
        assert not thread.is_alive()


def test_a_held_lock_keeps_its_client_alive(tmp_path: Path) -> None:
    held = Noted(tmp_path / "notes").lock("app", "jobs").__enter__()
    gc.collect()
    held.release()
    assert "ReleaseLock" in (tmp_path / "notes").read_text()


@pytest.mark.usefixtures("lasting_leases")
def test_locks_are_renewed_when_no_further_thread_can_be_started(
    client: Noted, monkeypatch: pytest.MonkeyPatch
) -> None:
    renewed = threading.Event()

    def no_thread(_: threading.Thread) -> None:
        monkeypatch.setattr(client, "_call", lambda method, kind, **how: renewed.set() or answer(method))
        raise RuntimeError("can't start new thread")

    with client.lock("app", "short"):
        monkeypatch.setattr(threading.Thread, "start", no_thread)
        assert renewed.wait(30)
