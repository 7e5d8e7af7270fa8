"""Tasks that add or acknowledge jobs at the same time share commits, and each gets its own result."""

import asyncio
import contextvars
import itertools

import pytest
from flotta import AsyncClient, LeaseLostError, OutcomeUnknownError, PayloadTooLargeError
from flotta._async.commits import shared_commits
from flotta._async.primitives import spawn
from flotta_cluster.queue_rows import QueueKeys
from flotta_native import RequestRules

from tests.harness.cluster.dev_process import dev

NAMES = (f"name-{number}" for number in itertools.count())
WAIT_MS = 60_000


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with dev(tmp_path_factory.mktemp("dev") / "data", "--shards", "1") as run:
        run.announced()
        yield run.endpoints()["gateway"]


@pytest.fixture
async def client(address):
    async with AsyncClient(address, timeout_ms=WAIT_MS) as client:
        yield client
        batcher = client._calls.cluster.batcher
        assert not (batcher.unsent or batcher.senders or batcher.open_commits)


@pytest.fixture
async def queue(client):
    queue = client.queue(next(NAMES))
    await queue.cancel(await queue.put(b""))  # creates the table
    return queue


@pytest.fixture
def sent(queue, monkeypatch):
    """The transactions. A busy machine must not separate callers by their deadlines."""
    txns = []
    commit = shared_commits.commit

    async def record(calls, txn, attempts):
        txns.append(txn)
        return await commit(calls, txn, attempts)

    monkeypatch.setattr(shared_commits, "commit", record)
    monkeypatch.setattr(shared_commits, "DEADLINES_APART_S", 10)
    monkeypatch.setattr(shared_commits, "DEADLINES_APART_SHARE", 1)
    return txns


async def stored_bodies(queue):
    return sorted(job.body for job in await queue.peek(1_000))


async def test_concurrent_puts_and_acks_share_simple_transactions(queue, sent):
    bodies = [b"%02d" % number for number in range(21)]
    job_ids = await asyncio.gather(*map(queue.put, bodies))
    assert [len(txn.success) // 2 for txn in sent] == [1, 20]
    jobs = await queue.consume().take(100)
    assert [(job.id, job.value) for job in jobs] == list(zip(job_ids, bodies, strict=True))
    await asyncio.gather(*(job.ack() for job in jobs))
    assert [len(txn.compares) for txn in sent[2:]] == [1, 20]
    assert all(RequestRules.is_simple_txn(txn.SerializeToString()) for txn in sent)
    stats = await queue.stats()
    assert stats.ready + stats.running == 0


async def test_a_full_transaction_is_followed_by_another(queue, sent, monkeypatch):
    monkeypatch.setattr(shared_commits.SharedCommit, "ITEMS_MAX", 16)
    await asyncio.gather(*(queue.put(b"") for _ in range(21)))
    assert [len(txn.success) // 2 for txn in sent] == [1, 8, 8, 4]


async def test_large_jobs_and_other_deadlines_are_sent_apart(queue, sent):
    large = bytes(shared_commits.SIMPLE_TXN_BYTES_MAX // 2)
    await asyncio.gather(queue.put(b"a"), queue.put(b"b"), queue.put(large), queue.put(b"c", timeout_ms=WAIT_MS // 2))
    assert [len(txn.success) // 2 for txn in sent] == [1, 1, 1, 1]


async def test_a_refused_job_fails_only_its_own_put(client, sent):
    await client.create_table("small", shards=1, tags=True)
    await client.set_table_options("small", value_bytes_max=100)
    queue = client.queue("mail", table="small")
    await queue.put(b"a")
    results = await asyncio.gather(*map(queue.put, (b"b", b"c", bytes(101), b"d")), return_exceptions=True)
    assert [type(result) for result in results] == [str, str, PayloadTooLargeError, str]
    assert await stored_bodies(queue) == [b"a", b"b", b"c", b"d"]


async def test_a_lost_job_fails_only_its_own_ack(client, queue, sent):
    await queue.put_many([b"a", b"b", b"c", b"d"])
    jobs = await queue.consume().take(4)
    await client.table(queue.table).delete(jobs[2]._hold.key)
    results = await asyncio.gather(*(job.ack() for job in jobs), return_exceptions=True)
    assert [type(result) for result in results] == [type(None), type(None), LeaseLostError, type(None)]
    keys = QueueKeys(queue.name)
    assert [row.key async for row in client.table(queue.table).scan(keys.body())] == [keys.body(jobs[2].id)]


async def test_a_cancelled_put_does_not_affect_the_others(queue, sent):
    tasks = [asyncio.create_task(queue.put(body)) for body in (b"a", b"b", b"c")]
    await asyncio.sleep(0)
    tasks[1].cancel()
    await asyncio.wait(tasks)
    assert tasks[2].result() in [job.id for job in await queue.peek(10)]


async def test_an_unknown_outcome_reaches_all_callers_and_is_not_sent_again(queue, sent, monkeypatch):
    commit = shared_commits.commit

    async def lose_reply(calls, txn, attempts):
        await commit(calls, txn, attempts)
        raise OutcomeUnknownError("no reply")

    monkeypatch.setattr(shared_commits, "commit", lose_reply)
    results = await asyncio.gather(*map(queue.put, (b"a", b"b", b"c")), return_exceptions=True)
    assert [type(result) for result in results] == [OutcomeUnknownError] * 3
    assert len(sent) == 2


async def cancel_helpers(calls):
    """Start the calls, cancel the tasks that they create in their first turn, and return their results."""
    tasks = [asyncio.create_task(call) for call in calls]
    known = asyncio.all_tasks()
    await asyncio.sleep(0)
    helpers = asyncio.all_tasks() - known
    assert helpers
    for helper in helpers:
        helper.cancel()
    async with asyncio.timeout(WAIT_MS / 1000):
        return await asyncio.gather(*tasks)


async def test_puts_outlast_a_sender_that_is_cancelled_before_it_starts(queue, sent):
    await cancel_helpers(map(queue.put, (b"a", b"b", b"c")))
    assert await stored_bodies(queue) == [b"a", b"b", b"c"]


async def test_a_take_outlasts_a_poll_that_is_cancelled_before_it_starts(queue):
    await queue.put(b"a")
    (jobs,) = await cancel_helpers([queue.consume().take(timeout_ms=WAIT_MS)])
    assert [job.value for job in jobs] == [b"a"]


async def test_spawned_work_does_not_start_eagerly():
    started = asyncio.Event()

    async def work():
        started.set()

    def start_eagerly(loop, coroutine, **options):
        """Like `asyncio.eager_task_factory`, which Python 3.11 lacks."""
        coroutine.send(None)
        return asyncio.Task(coroutine, loop=loop, **options)

    loop = asyncio.get_running_loop()
    loop.set_task_factory(start_eagerly)
    try:
        task = spawn(work, pytest.fail)
    finally:
        loop.set_task_factory(None)
    assert not started.is_set()
    await task
    assert started.is_set()


async def test_each_put_asks_a_token_function_for_its_own_token(address, sent):
    user = contextvars.ContextVar("user", default="nobody")
    asked = set()

    def token():
        asked.add(user.get())
        return user.get()

    async def put_as(name):
        user.set(name)
        await queue.put(b"")

    async with AsyncClient(address, token=token, timeout_ms=WAIT_MS) as client:
        queue = client.queue(next(NAMES))
        await queue.put(b"")
        await asyncio.gather(*map(put_as, ("ann", "bob", "cy")))
    assert asked == {"nobody", "ann", "bob", "cy"}
