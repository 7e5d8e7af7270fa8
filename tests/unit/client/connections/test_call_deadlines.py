"""All requests of a call end by its deadline. The cluster is frozen, and time passes only while a request waits."""

import asyncio
import threading
import time
from contextvars import copy_context
from unittest import mock

import pytest
from flotta import AsyncClient, LockTimeoutError, primatomic
from flotta._async.channels import AsyncChannels
from flotta._async.locks import ANSWER_MS
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.deadlines import Deadline, within_deadline_s
from flotta._observers.running_calls import background_context
from flotta._sync.primitives import call_back
from flotta.transport.status import Code, RpcError
from flotta_proto.primatomic import locks_pb2 as pb

TIMEOUT_S = 600
GRANTED = pb.AcquireLockResponse(acquired=True, token=7).SerializeToString()


class SlowCluster:
    """Answers each request of the test's task after `delay_s`, unless its deadline comes first, and no others."""

    def __init__(self):
        self.now_s = 1_000.0
        self.delay_s = 0.0
        self.methods = []
        self.task = None

    async def call(self, _address, rpc, *_):
        if asyncio.current_task() is not self.task:
            await asyncio.Event().wait()
        self.methods.append(rpc.path.rpartition("/")[2])
        self.now_s = min(self.now_s + self.delay_s, rpc.deadline_s)
        if self.now_s == rpc.deadline_s:
            raise RpcError(Code.DEADLINE_EXCEEDED, "Deadline Exceeded", was_sent=True)
        rpc.reply = GRANTED if "Acquire" in rpc.path else b""
        return rpc

    async def seconds(self, call):
        """The virtual duration of a call, and its error."""
        self.task = asyncio.current_task()
        began_s = self.now_s
        try:
            await call
        except (LockTimeoutError, primatomic.DeadlineExceeded) as error:
            return self.now_s - began_s, type(error)
        return self.now_s - began_s, None


@pytest.fixture
def cluster(monkeypatch):
    cluster = SlowCluster()
    monkeypatch.setattr(AsyncChannels, "call", cluster.call)
    monkeypatch.setattr(time, "monotonic", lambda: cluster.now_s)
    monkeypatch.setattr("flotta._async.locks.now_s", lambda: cluster.now_s)
    return cluster


@pytest.mark.parametrize(("timeout_ms", "limit_s"), [(700, 0.7 + ANSWER_MS / 1000), (0, TIMEOUT_S)])
async def test_lock_ends_at_its_timeout_and_close_at_that_of_the_client(cluster, timeout_ms, limit_s):
    cluster.delay_s = 10 * TIMEOUT_S
    client = primatomic.AsyncClient("127.0.0.1:1", timeout_ms=TIMEOUT_S * 1000)
    outcome = await cluster.seconds(client.acquire_lock("app", "report", timeout_ms))
    assert outcome == (pytest.approx(limit_s), primatomic.DeadlineExceeded)
    assert await cluster.seconds(client.close()) == (pytest.approx(TIMEOUT_S), None)


async def test_lock_without_an_answer_has_timed_out(cluster):
    cluster.delay_s = 10 * TIMEOUT_S
    async with AsyncClient("127.0.0.1:1", timeout_ms=TIMEOUT_S * 1000) as client:
        outcome = await cluster.seconds(client.lock("report", timeout_ms=700).__aenter__())
    assert outcome == (pytest.approx(0.7 + ANSWER_MS / 1000), LockTimeoutError)


async def test_creation_of_a_lock_counts_against_its_timeout(cluster):
    cluster.delay_s = 1.0
    async with primatomic.AsyncClient("127.0.0.1:1") as client:
        outcome = await cluster.seconds(client.lock("app", "report", timeout_ms=700).__aenter__())
        assert cluster.methods == ["CreateLock", "AcquireLock"]
    assert outcome == (pytest.approx(0.7 + ANSWER_MS / 1000), primatomic.DeadlineExceeded)


async def test_releases_of_close_share_one_timeout(cluster):
    client = primatomic.AsyncClient("127.0.0.1:1", timeout_ms=TIMEOUT_S * 1000)
    for name in "abcde":
        await cluster.seconds(client.acquire_lock("app", name))
    cluster.delay_s = 0.4 * TIMEOUT_S
    assert await cluster.seconds(client.close()) == (pytest.approx(TIMEOUT_S), None)
    assert cluster.methods.count("ReleaseLock") == 3


async def test_on_lost_is_outside_the_deadline_of_close(cluster):
    timeouts_s = []
    client = AsyncClient("127.0.0.1:1", timeout_ms=TIMEOUT_S * 1000)
    lock = client.lock("report", on_lost=lambda: timeouts_s.append(within_deadline_s(10 * TIMEOUT_S)))
    await cluster.seconds(lock.__aenter__())
    await cluster.seconds(client.close())
    assert timeouts_s == [10 * TIMEOUT_S]


def test_callback_without_a_thread_is_outside_the_deadline(cluster, monkeypatch):
    timeouts_s = []
    monkeypatch.setattr(threading.Thread, "start", mock.Mock(side_effect=RuntimeError))
    with Deadline(1_000):
        call_back(lambda: timeouts_s.append(within_deadline_s(9)), "on_lost")
    assert timeouts_s == [9]


def test_deadline_limits_only_its_own_block(cluster):
    with Deadline(2_000):
        cluster.now_s += 1
        with Deadline(5_000):
            assert (Attempts(9_000).timeout_s, Attempts(500).timeout_s) == (1, 0.5)
        assert background_context().run(within_deadline_s, 9) == 9
        copied = copy_context()
    assert Attempts(9_000).timeout_s == copied.run(within_deadline_s, 9) == 9
