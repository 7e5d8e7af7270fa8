"""`flotta.testing` runs handlers and hooks in the test's process."""

import asyncio
import contextvars
import io
import pdb
import signal
import sys
import threading
import time
import uuid
from contextlib import closing
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta

import pytest
from flotta import AsyncClient, Client, DecodeError, FlottaWarning, InvalidArgumentError, hooks
from flotta._queue_clock import QueueClock
from flotta.testing import run_jobs, run_jobs_async

from tests.harness.cluster.dev_process import dev
from tests.harness.queues.registrations import no_registrations

HOUR_MS = 3_600_000
LEAP_DAY = "0 0 29 2 *"
CUSTOMER = contextvars.ContextVar("customer", default="")


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with dev(tmp_path_factory.mktemp("dev") / "data", "--shards", "1") as run:
        run.announced()
        yield run.endpoints()["gateway"]


@pytest.fixture
def client(address):
    with no_registrations(), Client(address, timeout_ms=60_000) as client:
        yield client


@pytest.fixture
def queue(client):
    return client.queue(uuid.uuid4().hex, int, attempts_max=2, backoff_ms=0)


@pytest.fixture(params=["sync test", "async test"])
def run(request):
    if request.param == "sync test":
        return run_jobs
    return lambda *queues, **options: asyncio.run(run_jobs_async(*queues, **options))


@pytest.fixture(params=["def", "async def", "AsyncClient"])
def handle(request, address, queue):
    def register(function):
        async def in_task(job):
            function(job)

        served = queue
        if request.param == "AsyncClient":
            served = AsyncClient(address, timeout_ms=60_000).queue(queue.name, int, attempts_max=2, backoff_ms=0)
        served.handler(run_ms_max=1)(function if request.param == "def" else in_task)

    return register


@dataclass
class Payment:
    amount: int
    id: uuid.UUID = field(default_factory=uuid.uuid4)


@pytest.mark.parametrize("consumer", ["def", "async def", "AsyncClient", "loop"])
def test_generated_default_is_the_same_in_each_attempt(address, client, consumer):
    name = uuid.uuid4().hex
    job_id = client.queue(name, attempts_max=2).put('{"amount": 7, "newer": true}')
    queue = client.queue(name, Payment, backoff_ms=0)
    enqueued_ms = queue.get(job_id).enqueued_ms
    values = []

    def fail(job):
        values.append(job.value)
        raise LookupError

    async def fail_in_task(job):
        fail(job)

    if consumer == "loop":
        for job in queue.consume(idle_ms=0):
            with job:
                fail(job)
    else:
        opener = AsyncClient(address, timeout_ms=60_000) if consumer == "AsyncClient" else client
        opener.queue(name, Payment, backoff_ms=0).handler()(fail if consumer == "def" else fail_in_task)
        run_jobs(retry_on=LookupError)
    (dead,) = queue.dead()
    assert values == [dead.value] * 2
    assert (dead.value.amount, dead.enqueued_ms) == (7, enqueued_ms)
    assert b"newer" in dead.body


def test_ready_jobs_run_with_hooks_in_separate_contexts(queue, handle, run):
    events = []
    hooks.on_start(lambda: events.append("start"))
    hooks.on_stop(lambda: events.append("stop"))

    @hooks.around_job
    async def name_customer(job):
        CUSTOMER.set(CUSTOMER.get() + str(job.value))
        yield

    handle(lambda job: events.append((job.queue, CUSTOMER.get())))
    queue.put_many([1, 2], group="ann")
    queue.put(3, delay_ms=600_000)
    assert run() == 2
    assert events == ["start", (queue.name, "1"), (queue.name, "2"), "stop"]
    stats = queue.stats()
    assert (stats.ready, stats.running, stats.delayed, stats.consumers) == (0, 0, 1, 0)


@pytest.mark.parametrize("kind", [AssertionError, SystemExit, pytest.fail.Exception])
def test_exception_is_raised_and_spends_an_attempt(queue, handle, run, kind):
    dead = []
    hooks.on_dead(lambda name, job: dead.append((name, job.value, job.attempts, job.error[-5:])))

    @handle
    def fail(job):
        raise kind("wrong")

    queue.put(7)
    for expected in ([], [(queue.name, 7, 2, "wrong")]):
        with pytest.raises(kind, match="wrong") as raised:
            run(queue)
        assert raised.traceback[-1].name == "fail"
        assert dead == expected


def test_jobs_that_handlers_add_run_too(client, queue, run):
    first = client.queue(uuid.uuid4().hex, int)
    queue.handler()(lambda job: job.bury(error="by hand"))
    first.handler()(lambda job: client.transact(lambda t: (t.enqueue(queue, job.value), t.ack(job))))
    first.put_many([1, 2])
    assert run(queue) == 0
    assert run(limit=1) == 1
    assert run() == 3
    assert [job.value for job in queue.dead()] == [1, 2]


def test_job_that_a_signal_handler_interrupts_is_retried(queue, handle):
    handle(lambda job: signal.raise_signal(signal.SIGUSR1))
    job_id = queue.put(1)
    previous = signal.signal(signal.SIGUSR1, lambda *_: sys.exit(0))
    try:
        with pytest.raises(SystemExit):
            run_jobs()
    finally:
        signal.signal(signal.SIGUSR1, previous)
    assert queue.get(job_id).state == "ready"


def test_interrupt_ends_a_waiting_handler_before_its_job_is_retried(queue):
    states = []

    @queue.handler()
    async def hang(job):
        asyncio.get_running_loop().call_soon(signal.default_int_handler, signal.SIGINT, None)
        try:
            await asyncio.Event().wait()
        finally:
            states.append(queue.get(job.id).state)

    job_id = queue.put(1)
    with pytest.raises(KeyboardInterrupt):
        run_jobs()
    assert (states, queue.get(job_id).state) == (["running"], "ready")


def test_handler_may_stop_its_loop(queue):
    @queue.handler()
    async def stop_loop(job):
        asyncio.get_running_loop().stop()
        for _ in range(job.value):
            await asyncio.sleep(0)

    queue.put_many([2, 0])
    assert run_jobs() == 2
    assert queue.peek() == []


def test_only_the_hooks_of_the_last_application_run(queue):
    events = []

    def create_app(name):
        hooks.on_start(lambda: events.append(name))
        queue.handler()(id)

    create_app("first")
    create_app("second")
    run_jobs()
    assert events == ["second"]


def test_undecodable_job_raises(client, queue):
    queue.handler()(lambda job: None)
    client.queue(queue.name).put("text")
    with pytest.raises(DecodeError, match="does not fit int"):
        run_jobs()


def test_pdb_stops_in_a_handler_in_the_calling_thread(queue, handle):
    output = io.StringIO()

    @handle
    def stop(job):
        pdb.Pdb(stdin=io.StringIO("p job.value\nc\n"), stdout=output, nosigint=True, readrc=False).set_trace()
        assert threading.current_thread() is caller

    caller = threading.current_thread()
    tracer = sys.gettrace()
    queue.put(4711)
    run_jobs()
    sys.settrace(tracer)
    assert "(Pdb) 4711" in output.getvalue()


async def test_cancellation_reaches_the_handler_and_returns_its_job(queue):
    started = asyncio.Event()

    @queue.handler()
    async def hang(job):
        started.set()
        await asyncio.Event().wait()

    job_id = queue.put(1)
    running = asyncio.create_task(run_jobs_async())
    await started.wait()
    running.cancel()
    with pytest.raises(asyncio.CancelledError):
        await running
    assert queue.get(job_id).state == "ready"


async def test_stop_iteration_does_not_hang(queue):
    queue.handler()(lambda job: next(iter(())))
    queue.put(1)
    with pytest.raises(RuntimeError, match="StopIteration"):
        await run_jobs_async()


async def test_misuse_is_explained(queue):
    with pytest.raises(InvalidArgumentError, match="await run_jobs_async"):
        run_jobs()
    for queues, message in (([], "no queue has"), ([queue], "has no handler"), (["mail"], "of type str")):
        with pytest.raises(InvalidArgumentError, match=message):
            await run_jobs_async(*queues)


@pytest.fixture
def values(queue):
    """Those of the jobs that have run."""
    values = []
    queue.handler()(lambda job: values.append(job.value))
    return values


def test_advances_add_up_and_run_jobs_when_due(client, queue, handle, run):
    values = []
    handle(lambda job: values.append(job.value))
    other = client.queue(uuid.uuid4().hex, int)
    other.handler()(lambda job: values.append(job.value))
    for target, hours in ((queue, 4), (queue, 3), (other, 2), (queue, 1)):
        target.put(hours, delay_ms=hours * HOUR_MS)
    assert run(queue, other, queue, advance_ms=timedelta(minutes=40)) == 0
    assert run(advance_ms=timedelta(minutes=140)) == 3
    assert run(advance_ms=HOUR_MS) == 1
    assert values == [1, 2, 3, 4]
    assert client.table("queues").count(f"!q{{{queue.name}}}") == 0


def test_advance_keeps_the_order_of_a_group(queue, values):
    for hours in (2, 1, 0, 3, 5):
        queue.put(hours, delay_ms=hours * HOUR_MS, group="ann")
    assert run_jobs(advance_ms=HOUR_MS) == 0
    run_jobs(advance_ms=2 * HOUR_MS)
    assert values == [2, 1, 0, 3]


def test_advance_frees_deduplication_keys(queue, values):
    queue.put(1, dedup="timed", dedup_ms=2 * HOUR_MS)
    queue.put(2, dedup="until taken", delay_ms=2 * HOUR_MS)
    for is_free in (False, True):
        run_jobs(advance_ms=HOUR_MS)
        assert [queue.put(3, dedup=key) is not None for key in ("timed", "until taken")] == [is_free, is_free]


def test_advance_follows_the_rate(queue, values):
    queue.limit(rate="2/h", running=1)
    queue.put_many(range(12))
    counts = [run_jobs(advance_ms=timedelta(minutes=minutes)) for minutes in (0, 30, 40, 180)]
    assert counts == [2, 0, 2, 6]


def test_paused_jobs_become_ready_but_do_not_run(queue, values):
    queue.pause()
    queue.put_many(range(600), delay_ms=2 * HOUR_MS)
    for ready in (0, 600):
        assert run_jobs(advance_ms=HOUR_MS) == 0
        assert queue.stats().ready == ready


def test_marker_that_moves_during_an_advance_is_advanced_once(queue, values):
    queue.put(1, delay_ms=3 * HOUR_MS)
    with closing(QueueClock(queue)) as clock:
        timers = clock.read_timers()
        run_jobs()
        assert clock.read_timers() != timers
        clock.advance(timers, HOUR_MS)
        assert [timer.left_ms for timer in clock.read_timers()] == [2 * HOUR_MS]


@pytest.mark.parametrize("way", ["snooze", "put", "put in group"])
def test_repeating_job_runs_once_per_delay(queue, way):
    @queue.handler()
    def repeat(job):
        if way == "snooze":
            job.snooze(HOUR_MS)
        else:
            queue.put(1, delay_ms=HOUR_MS, dedup="next", group=job.group)

    queue.put(1, group="ann" if way == "put in group" else "")
    assert run_jobs(advance_ms=4 * HOUR_MS) == 5
    assert run_jobs(advance_ms=4 * HOUR_MS, limit=2) == 2
    assert run_jobs() == 0


def test_only_expected_exceptions_are_retried_silently(client, run):
    queue = client.queue(uuid.uuid4().hex, int, attempts_max=4, backoff_ms=HOUR_MS)
    queue.handler()(lambda job: 1 / job.value)
    queue.put(0)
    with pytest.raises(ZeroDivisionError):
        run(advance_ms=24 * HOUR_MS, retry_on=OSError)
    assert run(retry_on=ArithmeticError) == 0
    assert run(advance_ms=24 * HOUR_MS, retry_on=(OSError, ArithmeticError)) == 3
    assert [job.attempts for job in queue.dead()] == [4]


def test_failed_assert_is_retried_only_if_named(queue):
    @queue.handler()
    def check(job):
        assert job.value

    for retry_on in (None, Exception):
        queue.put(0)
        with pytest.raises(AssertionError):
            run_jobs(retry_on=retry_on)
        assert run_jobs(retry_on=AssertionError) == 1


def test_job_does_not_run_a_moment_before_it_is_due(queue, values, monkeypatch):
    advance = QueueClock.advance

    def advance_slowly(*args):
        advance(*args)
        time.sleep(0.1)

    monkeypatch.setattr(QueueClock, "advance", advance_slowly)
    queue.put(1, delay_ms=HOUR_MS)
    assert run_jobs(advance_ms=HOUR_MS - 1) == 0
    assert run_jobs(advance_ms=1) == 1


def test_job_that_becomes_ready_by_itself_runs_before_time_passes(queue, monkeypatch):
    read_timers = QueueClock.read_timers

    def read_after_a_job_is_ready(clock):
        monkeypatch.undo()
        queue.put(1)
        return read_timers(clock)

    monkeypatch.setattr(QueueClock, "read_timers", read_after_a_job_is_ready)
    queue.handler()(lambda job: job.snooze(HOUR_MS))
    assert run_jobs(advance_ms=2 * HOUR_MS) == 3


def test_endless_retries_are_reported(client, monkeypatch):
    monkeypatch.setattr("flotta._inline_worker.JOBS_MAX", 3)
    queue = client.queue(uuid.uuid4().hex, int, attempts_max=1_000_000, backoff_ms=0)
    queue.handler()(lambda job: 1 / job.value)
    job_id = queue.put(0)
    with pytest.raises(InvalidArgumentError, match=f"3 jobs have run, and <Job {job_id}"):
        run_jobs(retry_on=Exception)
    assert queue.get(job_id).attempts == 3
    assert run_jobs(retry_on=Exception, limit=5) == 5


def test_tick_runs_one_job_and_leaves_the_schedule(queue, handle, run):
    jobs = []
    handle(lambda job: jobs.append((job.value, job.priority, job.attempts_max, job.tick_ms)))
    queue.schedule("leap", LEAP_DAY, 1, priority=5)
    queue.schedule("leap2", LEAP_DAY, 2)
    schedules = queue.schedules()
    run(tick="leap", advance_ms=timedelta(days=3_000))
    assert jobs == [(1, 5, 2, schedules[0].next_ms)]
    assert queue.schedules() == schedules


def test_each_call_runs_a_later_tick_until_the_schedule_is_declared_anew(queue):
    ticks = {}
    queue.handler()(lambda job: ticks.setdefault(job.id, datetime.fromtimestamp(job.tick_ms / 1000, UTC).year))
    queue.schedule("leap", LEAP_DAY, 1)
    year = datetime.fromtimestamp(queue.schedules()[0].next_ms / 1000, UTC).year
    assert [run_jobs(tick="leap") for _ in range(3)] == [1, 1, 1]
    assert list(ticks.values()) == [year, year + 4, year + 8]
    ticks.clear()
    queue.unschedule("leap")
    queue.schedule("leap", LEAP_DAY, 1)
    run_jobs(tick="leap")
    assert list(ticks.values()) == [year]


def test_handler_of_a_closed_client_is_left_out(address, queue):
    with Client(address, timeout_ms=60_000) as earlier:
        other = earlier.queue(uuid.uuid4().hex)
        other.handler()(lambda job: None)
    for queues in ([], [other]):
        with pytest.raises(InvalidArgumentError, match="<lambda> is closed"):
            run_jobs(*queues)
    queue.handler()(lambda job: None)
    queue.put(1)
    assert run_jobs() == 1


def test_replaced_handler_serves_again_after_the_test_that_replaced_it(address, queue):
    served_by = []
    queue.handler()(lambda job: served_by.append("application"))
    queue.put_many([1, 2, 3, 4])
    for _ in range(2):
        with Client(address, timeout_ms=60_000) as own:
            own.queue(queue.name).handler()(lambda job: served_by.append("test"))
            run_jobs(limit=1)
        run_jobs(limit=1)
    assert served_by == ["test", "application"] * 2


@pytest.mark.parametrize("failure", [FlottaWarning("slip"), DeprecationWarning("old"), AssertionError("wrong")])
@pytest.mark.parametrize("in_group", [False, True])
def test_retry_on_hides_a_failure_of_the_test_only_by_name(queue, failure, in_group):
    error = ExceptionGroup("tasks", [OSError(), failure]) if in_group else failure

    @queue.handler()
    def fail(job):
        raise error

    queue.put(1)
    with pytest.raises(type(error)):
        run_jobs(retry_on=Exception)
    assert run_jobs(retry_on=(Exception, type(failure))) == 1


@pytest.mark.parametrize("failure", [FlottaWarning("slip"), AssertionError("wrong")])
def test_with_job_in_a_handler_hides_no_failure_of_the_test(queue, run, failure):
    @queue.handler()
    def fail(job):
        with job:
            raise failure if job.value else KeyError

    queue.put(0)
    assert run() == 2
    job_id = queue.put(1)
    for retry_on in (None, Exception):
        with pytest.raises(type(failure)):
            run(retry_on=retry_on)
    assert queue.get(job_id).state == "dead"
    queue.put(1)
    assert run(retry_on=type(failure)) == 2


@pytest.mark.parametrize(("overlap", "count"), [(True, 3), (False, 1)])
def test_ticks_pile_up_only_with_overlap(queue, overlap, count):
    queue.handler()(lambda job: job.bury())
    queue.schedule("leap", LEAP_DAY, 1, overlap=overlap)
    queue.put(2, delay_ms=HOUR_MS)
    assert run_jobs(tick="leap") == 1
    queue.pause()
    assert [run_jobs(tick="leap") for _ in range(3)] == [0, 0, 0]
    assert queue.stats().ready == count


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("advance_ms", -1),
        ("advance_ms", True),
        ("advance_ms", 10**15),
        ("tick", True),
        ("tick", "unknown"),
        ("retry_on", True),
        ("retry_on", KeyboardInterrupt),
    ],
)
def test_invalid_option_runs_no_job(queue, values, name, value):
    queue.put(1)
    with pytest.raises(InvalidArgumentError, match=name):
        run_jobs(**{name: value})
    assert values == []
