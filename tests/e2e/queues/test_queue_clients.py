"""Queues in both clients, on a real server. The simulator covers faults of the cluster."""

import asyncio
import itertools
import logging
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

import grpc
import pytest
from flotta import (
    AsyncClient,
    Client,
    InvalidArgumentError,
    LeaseLostError,
    NoTableError,
    OutcomeUnknownError,
    PayloadTooLargeError,
    PermissionDeniedError,
    PreconditionFailedError,
    UnavailableError,
    outside_transaction,
)
from flotta._sync import table_admin
from flotta._sync.commits import cross_shard, shared_commits
from flotta._sync.queues import job_keeper, job_merges, job_polls
from flotta_cluster.queue_rows import QueueKeys
from flotta_proto.flotta.queues_pb2 import TakeRequest
from flotta_proto.flotta.queues_pb2_grpc import QueuesStub

from tests.harness.cluster.dev_process import dev
from tests.harness.waiting import wait_until

NAMES = (f"name-{number}" for number in itertools.count())
WAIT_MS = 60_000


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with dev(tmp_path_factory.mktemp("dev") / "data", "--shards", "1") as run:
        run.announced()
        yield run.endpoints()["gateway"]


@pytest.fixture
def client(address, monkeypatch):
    monkeypatch.setattr(job_keeper, "TICK_S", 0.02)
    with Client(address, timeout_ms=WAIT_MS) as client:
        yield client


@pytest.fixture
def queue(client):
    return client.queue(next(NAMES), int, attempts_max=3, backoff_ms=1)


@pytest.fixture
def fail_once(monkeypatch):
    def install(module, name, error, *, after_sending=False):
        original = getattr(module, name)

        def fail(*arguments, **options):
            monkeypatch.setattr(module, name, original)
            if after_sending:
                original(*arguments, **options)
            raise error

        monkeypatch.setattr(module, name, fail)

    return install


def take(consumer):
    (job,) = consumer.take(timeout_ms=WAIT_MS)
    return job


def drain(queue):
    values = []
    for job in queue.consume(idle_ms=0, prefetch=7):
        with job:
            values.append(job.value)
    return values


def ready(queue):
    return [(job.value, job.attempts) for job in queue.peek()]


def job_rows(client, queue):
    rows = client.table(queue.table).scan(queue._keys.prefix)
    return [row.key for row in rows if not row.key.startswith(queue._keys.lease())]


def expire_leases(client, queue):
    assert client.table(queue.table).delete_range(queue._keys.lease())


def wait_for_consumer(client, queue):
    wait_until(lambda: client.table(queue.table).count(queue._keys.lease()))


def test_waiting_takes_do_not_hold_up_their_connection(address, client, queue):
    """The gateway runs only 32 calls of a new connection at once, apart from parked ones."""
    queue.put(1)
    names = [*itertools.islice(NAMES, 50), queue.name]
    client.table(queue.table).put_many({QueueKeys(name).lease("c"): b"" for name in names}, ttl_ms=600_000)
    with grpc.insecure_channel(address, [("grpc.enable_http_proxy", 0)]) as channel:
        grpc.channel_ready_future(channel).result(60)
        requests = [TakeRequest(queue=name, consumer="c", jobs_max=1, wait_ms=50_000) for name in names]
        *waiting, last = [QueuesStub(channel).Take.future(request, timeout=60) for request in requests]
        assert last.result(30).jobs and not any(call.done() for call in waiting)


def test_jobs_come_by_priority_then_in_order(client, queue):
    queue.put(-1, priority=-100)
    queue.put_many(range(10))
    for number in range(10, 15):
        client.queue(queue.name, int).put(number)
    queue.put(99, priority=100)
    assert drain(queue) == [99, *range(15), -1]
    assert job_rows(client, queue) == []


def test_failing_job_dies_and_can_be_redriven(queue, monkeypatch):
    job_id, tokens, records = queue.put(1), [], []
    # Not caplog: xdist cannot send a captured log that has a lone surrogate.
    monkeypatch.setattr(logging.getLogger("flotta"), "handle", records.append)
    for job in itertools.islice(queue.consume(idle_ms=WAIT_MS), 3):
        tokens.append(job.token)
        with job:
            raise ValueError(f"attempt {job.attempt} \ud800" + "é" * 2_000)
    assert tokens[0] < tokens[1] < tokens[2]
    (dead,) = queue.dead()
    assert dead == queue.get(job_id)
    assert dead.error.startswith("ValueError: attempt 3")
    assert sum(record.exc_info is not None for record in records) == 3
    assert [queue.redrive(job_id), queue.redrive()] == [1, 0]
    assert ready(queue) == [(1, 0)]


def test_snooze_spends_no_attempt(client):
    queue = client.queue(next(NAMES), int, attempts_max=1)
    job_id = queue.put(1)
    consumer = queue.consume()
    for delay_ms in (0, 1, 600_000):
        with take(consumer) as job:
            job.snooze(delay_ms)
        assert job.attempt == 1
    info = queue.get(job_id)
    assert (info.state, info.attempts) == ("delayed", 0)


async def test_job_is_not_acknowledged_if_its_snooze_was_not_awaited(address):
    async with AsyncClient(address, timeout_ms=WAIT_MS) as client:
        queue = client.queue(next(NAMES), int)
        job_id = await queue.put(1)
        async for job in queue.consume(idle_ms=0):
            async with job:
                job.snooze(1).close()
        assert (await queue.get(job_id)).error == "its call of snooze() was not awaited"


def lease_seconds(client, queue):
    (row,) = client.table(queue.table).scan(queue._keys.lease())
    return round((row.expire_time_ms - row.update_time_ms) / 1000)


def test_recovered_job_has_a_longer_lease_until_the_next_take(client, queue):
    queue.put_many([1, 2])
    consumer = queue.consume(lease_ms=100_000)
    held = []
    for seconds in (100, 400, 1_600):
        if held:
            expire_leases(client, queue)
        held.append(take(consumer))
        assert (held[-1].value, lease_seconds(client, queue)) == (1, seconds)
    held.append(take(consumer))
    assert (held[-1].value, lease_seconds(client, queue)) == (2, 100)


def test_lease_is_not_extended_while_it_covers_another_job(client, queue):
    queue.put_many([1, 2])
    consumer = queue.consume(lease_ms=100_000)
    lost = consumer.take(2)
    expire_leases(client, queue)
    again = [take(consumer), take(consumer)]
    assert [job.is_held for job in lost + again] == [False, False, True, True]
    assert lease_seconds(client, queue) == 100


async def test_job_that_blocks_its_renewals_succeeds_in_the_end(address, caplog):
    async def finish(t):
        await t.increment(queue.name)
        t.ack(job)

    async with AsyncClient(address, timeout_ms=WAIT_MS) as client:
        queue = client.queue(next(NAMES), int)
        await queue.put(1)
        with Client(address, timeout_ms=WAIT_MS) as other:
            async for job in queue.consume(lease_ms=500, idle_ms=0):
                async with job:
                    time.sleep(1)  # noqa: ASYNC251
                    for stolen in other.queue(queue.name).consume().take(timeout_ms=0):
                        stolen.release()
                    await client.transact(finish)
        assert ((await client.get(queue.name)).value, job.is_recovered) == (b"1", True)
    assert "code held the GIL or blocked the event loop" in caplog.text


def test_take_returns_no_job_whose_lease_is_lost(client, queue, monkeypatch):
    original = job_polls.until_known

    def lose_the_lease(*arguments, **options):
        monkeypatch.setattr(job_polls, "until_known", original)
        response = original(*arguments, **options)
        expire_leases(client, queue)
        consumer._keeper.lease.valid_until_s = 0.0
        return response

    queue.put(1)
    consumer = queue.consume()
    monkeypatch.setattr(job_polls, "until_known", lose_the_lease)
    assert take(consumer).is_held


@pytest.mark.parametrize("value_bytes_max", [100, 5])
def test_failure_is_recorded_under_a_small_value_limit(client, value_bytes_max):
    queue = client.queue("jobs", int, table=next(NAMES), attempts_max=5, backoff_ms=1)
    job_id = queue.put(1)
    client.set_table_options(queue.table, value_bytes_max=value_bytes_max)

    def is_refused():
        with suppress(PayloadTooLargeError):
            client.table(queue.table).put("probe", bytes(101))
            return False
        return True

    wait_until(is_refused)
    consumer = queue.consume(lease_ms=2_000)
    with take(consumer):
        raise ValueError("é" * 900)
    again = take(consumer)
    assert again.attempt == 2
    expected = "ValueError: ééé" if value_bytes_max == 100 else "its consumer's lease ended"
    assert queue.get(job_id).error.startswith(expected)


@pytest.mark.parametrize(("shards", "in_transaction"), [(1, False), (4, False), (1, True)])
def test_table_that_lost_its_tags_gets_no_jobs(client, shards, in_transaction):
    def enqueue():
        if in_transaction:
            client.transact(lambda t: t.enqueue(queue, 1))
        else:
            queue.put_many(range(9))

    queue = client.queue("jobs", int, table=next(NAMES))
    enqueue()
    client.drop_table(queue.table)
    client.create_table(queue.table, shards=shards)
    with pytest.raises(InvalidArgumentError, match="has no tags"):
        enqueue()
    assert client.table(queue.table).count("!q{") == 0


def test_queue_of_another_client_needs_any_client(address, client, queue):
    with Client(address, timeout_ms=WAIT_MS) as other:
        with pytest.raises(InvalidArgumentError, match="this client's queue"):
            other.transact(lambda t: t.enqueue(queue, 1))
        other.transact(lambda t: t.enqueue(queue, 2, any_client=True))
    assert drain(queue) == [2]


def test_undecodable_job_is_retried_and_holds_its_group(client):
    queue = client.queue(next(NAMES), int, backoff_ms=600_000)
    producer = client.queue(queue.name)
    first, second = producer.put_many(["text", "2"], group="ann")
    producer.put("3")
    assert drain(queue) == [3]
    failed = queue.get(first)
    assert (failed.state, failed.attempts, queue.get(second).state) == ("delayed", 1, "blocked")
    assert "does not fit int" in failed.error


def test_undecodable_job_is_dead_after_its_attempts(client):
    queue = client.queue(next(NAMES), int, backoff_ms=0)
    client.queue(queue.name, attempts_max=3).put_many(["text", "2"], group="ann")
    assert drain(queue) == [2]
    assert [(job.value, job.body, job.attempts) for job in queue.dead()] == [(None, b"text", 3)]


@pytest.mark.parametrize("option", ["backoff_ms", "backoff_ms_max"])
def test_backoff_keeps_the_default_attempts(client, option):
    queue = client.queue(next(NAMES), **{option: 60_000})
    assert queue.get(queue.put("first")).attempts_max == 25


def test_deduplication_ends_with_the_take_or_its_ttl(queue):
    def put_both():
        return [bool(queue.put(1, dedup="a")), bool(queue.put(2, dedup="b", dedup_ms=600_000))]

    assert put_both() + put_both() == [True, True, False, False]
    assert drain(queue) == [1, 2]
    assert put_both() == [True, False]


@pytest.mark.parametrize("purge", [False, True])
def test_cancel_and_purge_leave_no_rows(client, queue, purge):
    consumer = queue.consume()
    ids = [queue.put(0), queue.put(1), queue.put(2, delay_ms=600_000, dedup="a")]
    running = take(consumer)
    take(consumer).bury()
    ids += [queue.put(3, delay_ms=600_000), queue.put(4, dedup="b")]
    assert [queue.get(job_id).state for job_id in ids] == ["running", "dead", "delayed", "delayed", "ready"]
    if purge:
        assert [queue.purge(), queue.purge(dead=True)] == [3, 1]
    assert list(map(queue.cancel, ids)) == [False] + [not purge] * 4
    running.ack()
    assert (job_rows(client, queue), queue.get(running.id)) == ([], None)


@pytest.mark.parametrize("purge", [False, True])
def test_due_and_abandoned_jobs_are_ready_for_every_call(client, queue, purge):
    last_attempt = client.queue(queue.name, int, attempts_max=1).put(0)
    abandoned = queue.put(1)
    consumer = queue.consume()
    jobs = consumer.take(2)
    expire_leases(client, queue)
    waiting = queue.put(2)
    delayed = queue.put(3, delay_ms=600_000)
    due = queue.put(4, delay_ms=1, priority=1)
    wait_until(lambda: queue.stats().delayed == 1)
    stats = queue.stats()
    assert (stats.ready, stats.delayed, stats.running, stats.dead) == (3, 1, 0, 1)
    listed = {"ready": [due, abandoned, waiting], "delayed": [delayed], "running": [], "dead": [last_attempt]}
    for state, job_ids in listed.items():
        assert [job.id for job in queue.peek(state=state)] == job_ids
        assert sorted(job.id for job in queue.scan(state=state)) == sorted(job_ids)
        assert [queue.get(job_id).state for job_id in job_ids] == [state] * len(job_ids)
    assert [job.id for job in queue.peek(1)] == [due]
    assert queue.dead()[0].error == "its consumer's lease ended"
    assert queue.redrive(abandoned) == 0
    if purge:
        assert [queue.purge(), queue.purge(dead=True)] == [4, 1]
    else:
        assert queue.redrive() == 1
        assert all(map(queue.cancel, (last_attempt, abandoned, waiting, delayed, due)))
    assert job_rows(client, queue) == []
    assert consumer.ack(jobs) == jobs


def test_more_bodies_than_a_transaction_may_read_are_purged(client):
    queue = client.queue(next(NAMES))
    for _ in range(8):
        queue.put(bytes(8 << 20))
    assert (queue.purge(), job_rows(client, queue)) == (8, [])


def test_acknowledgement_that_reads_too_much_is_sent_in_parts(client, queue, fail_once):
    queue.put_many(range(8))
    consumer = queue.consume()
    jobs = consumer.take(8)
    fail_once(shared_commits, "commit", PreconditionFailedError("more than 64 MiB of rows"))
    assert (consumer.ack(jobs), job_rows(client, queue)) == ([], [])


def test_cancel_keeps_the_deduplication_key_of_a_newer_job(queue):
    first = queue.put(1, dedup="a")
    take(queue.consume()).release()
    assert queue.put(2, dedup="a")
    assert queue.cancel(first)
    assert queue.put(3, dedup="a") is None


def test_only_the_committed_run_enqueues_and_acknowledges(client, queue):
    queue.put(0)
    job, runs = take(queue.consume()), itertools.count(1)
    queue.put(9, dedup="old")

    def work(t):
        t.increment(queue.name)
        if (run := next(runs)) < 4:
            with outside_transaction():
                client.put(queue.name, f"{run}0")
        t.ack(job)
        return [t.enqueue(queue, run, dedup=dedup) for dedup in ("", "new", "new", "old")]

    with job:
        ids = client.transact(work)
    assert [bool(queue.get(job_id)) for job_id in ids] == [True, True, False, False]
    with pytest.raises(LeaseLostError):
        client.transact(work)
    assert (client.get(queue.name).value, drain(queue), job_rows(client, queue)) == (b"31", [9, 4, 4], [])


def contend_for_key(client, queue):
    """The key's job is taken after a transaction has read the key, so that transaction must add its own."""
    queue.put(0, dedup="shared")
    original = cross_shard.answer_to

    def commit_after_take(*arguments):
        patch.undo()
        assert drain(queue) == [0]
        return original(*arguments)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(cross_shard, "answer_to", commit_after_take)
        client.transact(lambda t: (t.put(queue.name, "changed"), t.enqueue(queue, 1, dedup="shared")))
    assert queue.put(2, dedup="shared") is None
    assert drain(queue) == [1]


@pytest.mark.parametrize("delay_ms", [0, 600_000])
def test_transactions_with_a_contended_key_run_once_and_leave_one_job(client, queue, delay_ms):
    def change(number, t):
        runs.append(number)
        t.put(f"{queue.name}/{number}", "changed")
        t.enqueue(queue, number, dedup="shared", delay_ms=delay_ms)

    contend_for_key(client, queue)
    runs = []
    with ThreadPoolExecutor(9) as pool, queue.consume() as consumer:
        if delay_ms:  # a waiting take moves the markers meanwhile
            pool.submit(consumer.take, timeout_ms=WAIT_MS)
        list(pool.map(lambda number: client.transact(partial(change, number)), range(40)))
    assert sorted(runs) == list(range(40))
    assert queue.put(99, dedup="shared") is None
    assert (queue.purge(), job_rows(client, queue)) == (1, [])


def test_failed_merge_keeps_the_commit_and_the_job(client, queue, fail_once, caplog):
    contend_for_key(client, queue)
    queue.put(3, dedup="shared")
    fail_once(job_merges, "commit", UnavailableError("down"))
    client.transact(lambda t: t.enqueue(queue, 4, dedup="shared"))
    assert "may run although they are duplicates" in caplog.text
    assert drain(queue) == [3, 4]


def test_stale_jobs_change_nothing_and_the_consumer_continues(client, queue):
    queue.put_many([1, 2])
    consumer = queue.consume()
    first, second = consumer.take(2)
    expire_leases(client, queue)
    again = [take(consumer), take(consumer)]
    assert [(job.attempt, job.is_recovered, job.is_held) for job in again] == [(2, True, True)] * 2
    assert not first.is_held
    with pytest.raises(LeaseLostError):
        client.transact(lambda t: (t.put(queue.name, "effect"), t.ack(first)))
    assert client.get(queue.name) is None
    assert consumer.ack([again[0], second]) == [second]
    assert [job.value for job in queue.peek(state="running")] == [2]


@pytest.mark.parametrize("committed", [False, True])
def test_transaction_in_doubt_is_not_acknowledged_without_its_writes(client, queue, fail_once, committed):
    job_id = queue.put(1)
    fail_once(cross_shard, "answer_to", OutcomeUnknownError("lost"), after_sending=committed)
    with take(queue.consume()) as job, suppress(OutcomeUnknownError):
        client.transact(lambda t: (t.put(queue.name, "effect"), t.ack(job)))
    assert (bool(client.get(queue.name)), bool(queue.get(job_id))) == (committed, not committed)


def test_job_of_a_lost_reply_is_released(queue, fail_once):
    queue.put(1)
    fail_once(job_polls, "until_known", OutcomeUnknownError("lost"), after_sending=True)
    assert take(queue.consume()).attempt == 1


@pytest.mark.parametrize("error", [UnavailableError("down"), KeyboardInterrupt()])
def test_failed_acknowledgement_finishes_in_the_background(client, queue, fail_once, error):
    queue.put(1)
    job = take(queue.consume())
    fail_once(shared_commits, "commit", error)
    with pytest.raises((OutcomeUnknownError, KeyboardInterrupt)):
        job.ack()
    wait_until(lambda: not job_rows(client, queue))
    job.ack()


def test_failed_close_promises_no_further_attempts(queue, fail_once, caplog):
    queue.put(1)
    with queue.consume(lease_ms=3_600_000) as consumer:
        job = take(consumer)
        fail_once(job_keeper, "commit_unchanged", UnavailableError("down"))
    assert "leaves its lease to expire: down" in caplog.text and "keeps trying" not in caplog.text
    assert not job.is_held


def test_dropped_and_overdue_jobs_are_retried(queue):
    queue.put(1)
    take(queue.consume())
    overdue = take(queue.consume(run_ms_max=1))
    assert take(queue.consume()).attempt == 3
    with pytest.raises(LeaseLostError):
        overdue.ack()


def test_break_and_interrupt_release_prefetched_jobs(queue):
    queue.put_many([1, 2, 3])
    job = next(iter(queue.consume(prefetch=3)))
    assert ready(queue) == [(2, 0), (3, 0)]
    job.ack()

    def work():
        for job in queue.consume(prefetch=3):
            with job:
                raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        work()
    assert ready(queue) == [(2, 1), (3, 0)]


def test_grouped_acknowledgements_survive_a_slow_job_and_a_break(queue):
    first, *_ = queue.put_many([1, 2, 3])
    for job in queue.consume(prefetch=3):
        with job:
            if job.value == 2:
                wait_until(lambda: queue.get(first) is None)
                break
    assert (ready(queue), queue.peek(state="running")) == ([(3, 0)], [])


def test_closing_the_client_returns_jobs_and_ends_loops(address, client, queue):
    queue.put_many([1, 2])
    with ThreadPoolExecutor() as pool, Client(address, timeout_ms=WAIT_MS) as other:
        loop, idle = iter(other.queue(queue.name).consume(prefetch=2)), other.queue(next(NAMES))
        job, waiting = next(loop), pool.submit(list, idle.consume())
        wait_for_consumer(client, idle)
    assert (waiting.result(), list(loop), ready(queue)) == ([], [], [(1, 1), (2, 0)])
    assert client.table(queue.table).count(queue._keys.lease()) == 0
    with pytest.raises(LeaseLostError):
        job.ack()


def test_takes_do_not_wait_for_threads_to_start(queue, monkeypatch):
    queue.put_many([1, 2])
    with queue.consume(lease_ms=3_600_000) as consumer:
        first = take(consumer)
        with monkeypatch.context() as patch:
            patch.delattr("threading.Thread.start")
            assert consumer.ack([first, take(consumer)]) == []


def test_threads_share_a_consumer(client, queue):
    def work():
        return [job.ack() or job.value for job in consumer]

    queue.put_many(range(20))
    with ThreadPoolExecutor() as pool, queue.consume(prefetch=2) as consumer:
        workers = [pool.submit(work) for _ in range(4)]
        wait_until(lambda: not job_rows(client, queue))
        consumer.stop()
        assert sorted(value for worker in workers for value in worker.result()) == list(range(20))


async def test_cancelled_tasks_keep_no_jobs(address):
    async def work():
        async for job in queue.consume(prefetch=2):
            async with job:
                started.set()
                await asyncio.Event().wait()

    async with AsyncClient(address, timeout_ms=WAIT_MS) as client:
        queue, started = client.queue(next(NAMES), int), asyncio.Event()
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(queue.consume().take(), 0.05)
        await queue.put_many([1, 2])
        worker = asyncio.create_task(work())
        await asyncio.wait_for(started.wait(), WAIT_MS / 1000)
        worker.cancel()
        await asyncio.wait([worker])
        jobs = [job for _ in range(2) for job in await queue.consume().take(timeout_ms=WAIT_MS)]
        assert (worker.cancelled(), sorted(job.attempt for job in jobs)) == (True, [1, 2])


FORKING_WORKER = """
import os, signal, sys, flotta
with flotta.Client(sys.argv[1], timeout_ms=60_000) as client:
    consumer = client.queue(sys.argv[2], int).consume(prefetch=2)
    signal.signal(signal.SIGALRM, lambda *_: consumer.stop())
    for job in consumer:
        with job:
            if not (child := os.fork()):
                sys.exit(job.is_held)
            print(job.value, job.attempt, os.waitpid(child, 0)[1], flush=True)
            job.ack()
        if job.value == 2:
            signal.setitimer(signal.ITIMER_REAL, 0.05)
"""


@pytest.mark.parametrize("prelude", ["", "from gevent import monkey; monkey.patch_all()"], ids=["threads", "gevent"])
def test_forked_child_leaves_jobs_alone_and_a_signal_stops_the_loop(address, queue, prelude):
    queue.put_many([1, 2])
    command = [sys.executable, "-Wignore::DeprecationWarning", "-c", prelude + FORKING_WORKER, address, queue.name]
    worker = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert (worker.returncode, worker.stdout) == (0, "1 1 0\n2 1 0\n"), worker.stderr
    assert "LeaseLostError" not in worker.stderr


def test_dropped_table_fails_consumers_and_producers_create_it(client):
    queue = client.queue("jobs", int, table=next(NAMES))
    assert (queue.peek(), queue.purge(), queue.redrive(), queue.cancel("0" * 32)) == ([], 0, 0, False)
    for _ in range(2):
        client.transact(lambda t: (t.increment(queue.table), t.enqueue(queue, 1)))
        consumer = queue.consume()
        take(consumer).ack()
        client.drop_table(queue.table)
        with pytest.raises(NoTableError):
            take(consumer)
    queue.put(2)
    assert (take(consumer).value, client.get(queue.table).value) == (2, b"2")
    with pytest.raises(NoTableError):
        client.transact(lambda t: (t.table("missing").put("a", "b"), t.enqueue(queue, 1)))


def test_unusable_tables_and_old_gateways_are_explained(client, queue, fail_once, monkeypatch):
    with pytest.raises(InvalidArgumentError, match="table default has no tags"):
        client.queue("jobs", table="default").put("job")
    fail_once(table_admin, "create", PermissionDeniedError("denied"))
    with pytest.raises(PermissionDeniedError, match="flotta table create private --tags"):
        client.queue("jobs", table="private").put("job")
    monkeypatch.setattr(job_polls, "_TAKE", job_polls._TAKE._replace(path="/flotta.queues.v1.Queues/Unknown"))
    with pytest.raises(InvalidArgumentError, match="does not support queues; upgrade it"):
        take(queue.consume())


def test_bad_arguments_are_named(client, queue):
    for name, call in {
        "name": lambda: client.queue("a{b}"),
        "attempts_max": lambda: client.queue("a", attempts_max=0),
        "value": lambda: client.queue(queue.name).put(bytes((8 << 20) + 1)),
        "values": lambda: queue.put_many("12"),
        "the value": lambda: queue.put_many([1, "two"]),
        "delay_ms": lambda: queue.put(1, delay_ms=-1),
        "priority": lambda: queue.put(1, priority=101),
        "dedup": lambda: queue.put(1, dedup="k" * 513),
        "dedup_ms": lambda: queue.put(1, dedup_ms=1),
        "job_id": lambda: queue.redrive(""),
        "state": lambda: queue.peek(state="held"),
        "lease_ms": lambda: queue.consume(lease_ms=30),
        "prefetch": lambda: queue.consume(prefetch=0),
        "jobs": lambda: queue.consume().ack(["id"]),
        "queue": lambda: client.transact(lambda t: t.enqueue("mail", 1)),
        "job": lambda: client.transact(lambda t: t.ack("id")),
    }.items():
        with pytest.raises(InvalidArgumentError, match=f"^{name} "):
            call()
    assert queue.peek() == []
