"""`flotta.testing` runs handlers and hooks in the test's process."""

import asyncio
import contextvars
import io
import pdb
import signal
import sys
import threading
import uuid

import pytest
from flotta import AsyncClient, Client, DecodeError, InvalidArgumentError, hooks
from flotta.testing import run_jobs, run_jobs_async

from tests.harness.cluster.dev_process import dev
from tests.harness.queues.registrations import no_registrations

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
