"""Groups of jobs in both clients, on a real server. The simulator covers faults of the cluster."""

import asyncio
import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from flotta import AsyncClient, Client, InvalidArgumentError
from flotta._async.queues import group_positions
from flotta._async.scheduling import single_flight
from flotta._sync.queues import job_markers
from flotta_cluster.queue_rows import QueueKeys

from tests.harness.cluster.dev_process import dev
from tests.harness.waiting import wait_until

NAMES = (f"name-{number}" for number in itertools.count())
WAIT_MS = 60_000
HOUR_MS = 3_600_000


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with dev(tmp_path_factory.mktemp("dev") / "data", "--shards", "1") as run:
        run.announced()
        yield run.endpoints()["gateway"]


@pytest.fixture
def client(address):
    with Client(address, timeout_ms=WAIT_MS) as client:
        yield client


@pytest.fixture
def queue(client):
    return client.queue(next(NAMES), int, attempts_max=3, backoff_ms=1)


@pytest.fixture
def consumer(queue):
    with queue.consume() as consumer:
        yield consumer


def poll(consumer):
    return consumer.take(100, timeout_ms=0)


def values(jobs):
    return [job.value for job in jobs]


def drain(consumer):
    """The values of each take."""
    takes = []
    while jobs := poll(consumer):
        takes.append(values(jobs))
        consumer.ack(jobs)
    return takes


def states(queue):
    """The values by state, on which `peek`, `scan`, `get` and `stats` must agree."""
    stats = queue.stats()
    listed = {}
    for state in ("ready", "delayed", "blocked", "running", "dead"):
        jobs = queue.peek(100, state=state)
        # A scan may see a group's next job before and after the node moves it up.
        assert {job.id for job in queue.scan(state=state)} == {job.id for job in jobs}
        assert getattr(stats, state) == len(jobs), (state, stats)
        assert [queue.get(job.id) for job in jobs] == jobs
        if jobs:
            listed[state] = values(jobs)
    return listed


def rows(client, queue):
    """The keys that are not leases."""
    keys = QueueKeys(queue.name)
    return [row.key for row in client.table("queues").scan(keys.prefix) if not row.key.startswith(keys.lease())]


def test_jobs_of_a_group_run_one_at_a_time_beside_others(client, queue, consumer):
    queue.put_many([1, 2], group="ann")
    queue.put(10, group="ann/é}")
    queue.put(20)
    client.transact(lambda t: (t.put("row", ""), t.enqueue(queue, 3, group="ann"), t.enqueue(queue, 4, group="ann")))
    assert states(queue) == {"ready": [1, 10, 20], "blocked": [2, 3, 4]}
    assert [job.group for job in queue.peek()] == ["ann", "ann/é}", ""]
    jobs = poll(consumer)
    assert [(job.value, job.group) for job in jobs] == [(1, "ann"), (10, "ann/é}"), (20, "")]
    assert states(queue) == {"running": [1, 10, 20], "blocked": [2, 3, 4]}
    assert poll(consumer) == []
    consumer.ack(jobs)
    assert states(queue) == {"ready": [2], "blocked": [3, 4]}
    assert drain(consumer) == [[2], [3], [4]]
    assert rows(client, queue) == []


def test_order_ignores_the_producers_clocks(client, queue, consumer, monkeypatch):
    times = itertools.count(2_000_000_000_000, -HOUR_MS)
    monkeypatch.setattr("flotta._core.queues.queue_state.SharedQueueState.next_position", lambda *_: (next(times), 0))
    queue.put(1, group="a")
    queue.put_many([2, 3], group="a")
    client.transact(lambda t: [t.enqueue(queue, value, group="a") for value in (4, 5)])
    assert drain(consumer) == [[1], [2], [3], [4], [5]]


def test_retry_holds_the_group_and_cancel_frees_it(client, queue, consumer):
    first, _ = queue.put_many([1, 2], group="a")
    poll(consumer)[0].retry(delay_ms=0)
    (job,) = poll(consumer)
    assert (job.value, job.attempt, job.group) == (1, 2, "a")
    job.retry(delay_ms=HOUR_MS)
    assert poll(consumer) == []
    assert states(queue) == {"delayed": [1], "blocked": [2]}
    assert queue.stats().oldest_ready_ms == 0, "a blocked job must not look stalled"
    assert queue.cancel(first)
    assert states(queue) == {"ready": [2]}
    assert drain(consumer) == [[2]]
    assert rows(client, queue) == []


def test_dead_job_frees_the_group_and_a_redrive_returns_it_to_its_place(client, queue, consumer):
    queue.put_many([1, 2, 3], group="a")
    poll(consumer)[0].bury()
    assert states(queue) == {"ready": [2], "blocked": [3], "dead": [1]}
    (second,) = poll(consumer)
    assert queue.redrive() == 1
    assert states(queue) == {"running": [2], "blocked": [1, 3]}
    assert poll(consumer) == []
    second.ack()
    poll(consumer)[0].bury()
    assert queue.redrive() == 1
    assert drain(consumer) == [[1], [3]]
    assert rows(client, queue) == []


def test_job_that_is_abandoned_in_its_last_attempt_frees_the_group(client):
    queue = client.queue(next(NAMES), int, attempts_max=1)
    queue.put_many([1, 2, 3], group="a")
    with queue.consume() as consumer:
        held = poll(consumer)
        client.table("queues").delete_range(QueueKeys(queue.name).lease())
        assert states(queue) == {"ready": [2], "blocked": [3], "dead": values(held)}
    with queue.consume() as consumer:
        assert drain(consumer) == [[2], [3]]


def test_delayed_job_keeps_its_place(queue, consumer):
    delayed = queue.put(1, group="a", delay_ms=HOUR_MS)
    queue.put(2, group="a", delay_ms=1)
    assert states(queue) == {"delayed": [1], "blocked": [2]}
    due_ms = queue.get(delayed).due_ms
    assert poll(consumer) == []
    assert states(queue) == {"delayed": [1], "blocked": [2]}
    assert due_ms <= queue.get(delayed).due_ms < due_ms + WAIT_MS
    assert queue.cancel(delayed)
    assert values(consumer.take(timeout_ms=WAIT_MS)) == [2]


def test_blocked_job_keeps_its_dedup_key_until_it_is_taken(client, queue, consumer):
    queue.put(1, group="a")
    client.transact(lambda t: t.enqueue(queue, 2, group="a", dedup="k"))
    (first,) = poll(consumer)
    assert queue.put(3, group="a", dedup="k") is None
    client.transact(lambda t: (t.put("row", ""), t.enqueue(queue, 4, group="a", dedup="k")))
    first.ack()
    assert drain(consumer) == [[2]]
    assert queue.put(5, group="a", dedup="k")
    assert drain(consumer) == [[5]]
    assert rows(client, queue) == []


def test_cancel_and_purge_leave_no_rows(client, queue, consumer):
    queue.put_many([1, 2, 3], group="a")
    queue.put_many([4, 5], group="b")
    _, last = queue.put_many([6, 7], group="c")
    running, buried, released = poll(consumer)
    buried.bury()
    released.release()
    assert not queue.cancel(running.id)
    assert queue.cancel(last)
    assert queue.purge() == 4
    assert states(queue) == {"running": [1], "dead": [4]}
    assert queue.purge(dead=True) == 1
    running.ack()
    wait_until(lambda: rows(client, queue) == [], "the rows of the last group to go")


def test_peek_finds_heads_across_pages(queue, monkeypatch):
    monkeypatch.setattr(job_markers, "JOBS_PER_COMMIT", 2)
    queue.put_many([1, 2, 3, 4, 5], group="a")
    queue.put(6, group="b")
    queue.put_many([7, 8], group="c")
    assert states(queue) == {"ready": [1, 6, 7], "blocked": [2, 3, 4, 5, 8]}
    assert values(queue.peek(3, state="blocked")) == [2, 3, 4]


def test_transactions_of_one_group_do_not_conflict(client, queue, consumer):
    barrier = threading.Barrier(4)
    runs = []

    def enqueue(number):
        def order(t):
            runs.append(number)
            t.put(f"order/{number}", "")
            t.enqueue(queue, number, group="a")
            barrier.wait(WAIT_MS / 1000)

        client.transact(order)

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(enqueue, range(4)))
    assert len(runs) == 4
    assert sorted(drain(consumer)) == [[0], [1], [2], [3]]


def test_jobs_follow_the_order_of_the_transactions_that_saw_each_other(client, queue, consumer):
    def count(t):
        t.enqueue(queue, t.increment(queue.name), group="a")

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda _: client.transact(count), range(12)))
    assert drain(consumer) == [[number] for number in range(1, 13)]


async def test_concurrent_puts_share_only_reads_that_began_after_them(address, monkeypatch):
    send = group_positions._send
    may_return = asyncio.Event()
    positions = asyncio.Queue()

    async def send_slowly(*arguments):
        position = await send(*arguments)
        positions.put_nowait(position)
        await may_return.wait()
        return position

    async with AsyncClient(address, timeout_ms=WAIT_MS) as client, AsyncClient(address, timeout_ms=WAIT_MS) as other:
        name = next(NAMES)
        queue = client.queue(name, int)
        await queue.put(0, group="b")
        monkeypatch.setattr(single_flight, "SHARE_S_MAX", WAIT_MS)
        monkeypatch.setattr(group_positions, "_send", send_slowly)
        slow = asyncio.create_task(queue.put(0, group="b"))
        await positions.get()
        with monkeypatch.context() as patch:
            patch.setattr(group_positions, "_send", send)
            await other.queue(name, int).put(0, group="b")
            await other.queue(name, int).put(1, group="a")
        later = asyncio.gather(*(queue.put(2, group="a") for _ in range(10)))
        await asyncio.sleep(0)
        may_return.set()
        await asyncio.gather(slow, later)
        assert positions.qsize() == 1
        assert [job.value for job in await queue.peek() if job.group == "a"] == [1]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"group": "é" * 128}, "group is 256 bytes long; the limit is 255"),
        ({"group": 7}, "group is .*it must be a str"),
        ({"group": "\ud800"}, "group"),
        ({"group": "a", "priority": 1}, "priority cannot be used with group"),
    ],
)
def test_bad_input_stores_nothing(client, queue, options, message):
    queue.put(0, group="é" * 127 + "x")
    before = rows(client, queue)
    with pytest.raises(InvalidArgumentError, match=message):
        queue.put(1, **options)
    with pytest.raises(InvalidArgumentError, match=message):
        queue.put_many([1], **options)
    with pytest.raises(InvalidArgumentError, match=message):
        client.transact(lambda t: t.enqueue(queue, 1, **options))
    assert rows(client, queue) == before


def with_states(jobs):
    return [(job.value, job.state) for job in jobs]


def test_group_is_listed_and_purged_in_every_state(queue, consumer):
    queue.put_many([1, 2, 3], group="ann")
    queue.put_many([7, 8], group="anna")
    queue.put(4, group="ann", dedup="once")
    assert with_states(queue.peek(group="ann")) == [(1, "ready"), (2, "blocked"), (3, "blocked"), (4, "blocked")]
    consumer.bury(poll(consumer))
    queue.put(9)
    running = {job.value: job for job in poll(consumer)}
    listed = [(2, "running"), (3, "blocked"), (4, "blocked"), (1, "dead")]
    assert with_states(queue.peek(group="ann")) == with_states(queue.scan(group="ann")) == listed
    assert with_states(queue.peek(2, group="ann")) == listed[:2]
    for state in ("ready", "delayed", "blocked", "running", "dead"):
        assert with_states(queue.scan(group="ann", state=state)) == [job for job in listed if job[1] == state]

    assert queue.purge(group="ann") == 3
    assert with_states(queue.peek(group="ann")) == [(2, "running")]
    running[2].retry(delay_ms=HOUR_MS)
    assert with_states(queue.peek(group="ann")) == [(2, "delayed")]
    assert (queue.purge(group="ann"), queue.peek(group="ann"), queue.purge(group="ann")) == (1, [], 0)
    assert queue.put(5, group="ann", dedup="once") is not None
    assert values(poll(consumer)) == [5]

    assert with_states(queue.peek(group="anna")) == [(8, "running"), (7, "dead")]
    assert (queue.purge(group="anna", dead=False), queue.purge(group="anna", dead=True)) == (0, 1)


async def test_long_group_is_listed_and_purged_in_steps(address):
    async with AsyncClient(address, timeout_ms=WAIT_MS) as client:
        queue = client.queue(next(NAMES), int)
        await queue.put_many(range(1_100), group="long")
        await queue.put(-1, group="other")
        assert [job.value async for job in queue.scan(group="long")] == list(range(1_100))
        assert values(await queue.peek(600, group="long")) == list(range(600))
        assert await queue.purge(group="long") == 1_100
        assert values(await queue.peek()) == [-1]


def test_purge_finds_a_job_that_is_promoted_meanwhile(queue, consumer):
    queue.put_many([1, 2], group="ann")
    commit_step = queue._commit_step

    def promote_first(*arguments):
        queue._commit_step = commit_step
        (job,) = poll(consumer)
        job.retry(delay_ms=HOUR_MS)
        return commit_step(*arguments)

    queue._commit_step = promote_first
    assert (queue.purge(group="ann"), queue.peek(group="ann")) == (2, [])


@pytest.mark.parametrize("group", [None, "", 0, "x" * 256])
def test_invalid_group_selects_nothing(queue, group):
    queue.put(1)
    for call in (queue.peek, queue.scan, queue.purge):
        with pytest.raises(InvalidArgumentError, match="group is"):
            call(group=group)
    assert values(queue.peek()) == [1]
