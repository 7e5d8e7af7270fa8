"""How `transact` handles concurrent reads, exceptions, and functions that commit by themselves."""

import asyncio
import ctypes
import json
import queue
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

import pytest
from flotta import AlreadyExistsError, InvalidArgumentError, OutcomeUnknownError, UnavailableError
from flotta_proto.flotta.txn_pb2 import CommitRequest, CommitResponse
from flotta_proto.kvdb.gateway_pb2 import Status
from pydantic import TypeAdapter

from tests.harness.client.fake_shard import FakeShard, async_table, blocking_table


class SoftTimeLimitError(Exception):
    pass


def test_threads_that_read_one_key_get_the_same_entry():
    shard, is_read, may_reply = FakeShard(n="0"), threading.Event(), threading.Event()
    seen = []

    def send(request):
        response = shard.answer(request)
        if not is_read.is_set():
            is_read.set()
            may_reply.wait()
        return response

    def add_one(t):
        with ThreadPoolExecutor(1) as pool:
            slow = pool.submit(t.get, "n")
            is_read.wait()
            if not seen:
                shard.write(b"n", b"10")
            fast = t.get("n")
            may_reply.set()
            seen.append((fast.value, slow.result().value))
        t.put("n", str(int(fast.value) + 1))

    blocking_table(send).transact(add_one)
    assert (seen, shard.values()) == ([(b"10", b"10")], {b"n": b"11"})


@pytest.mark.parametrize("read", [lambda t: t.get("k"), lambda t: t.scan()])
async def test_a_read_that_outlives_the_function_returns_nothing_unchecked(read):
    shard = FakeShard(k="1")
    may_answer = asyncio.Event()
    tasks = []

    async def send(request):
        await may_answer.wait()
        return shard.answer(request)

    async def function(t):
        tasks.append(asyncio.create_task(read(t)))

    with pytest.raises(InvalidArgumentError, match="is still running"):
        await async_table(send).transact(function)
    (task,) = tasks
    may_answer.set()
    with pytest.raises(InvalidArgumentError, match="used after its function had returned"):
        await task


def test_a_read_still_running_in_a_thread_says_what_to_do():
    shard = FakeShard(k="1")
    is_sent, may_answer = threading.Event(), threading.Event()

    def send(request):
        is_sent.set()
        may_answer.wait()
        return shard.answer(request)

    def function(t):
        pool.submit(t.get, "k")
        is_sent.wait()

    with ThreadPoolExecutor(1) as pool:
        try:
            with pytest.raises(InvalidArgumentError, match="so wait for it before the commit"):
                blocking_table(send).transact(function)
        finally:
            may_answer.set()


@pytest.mark.parametrize("option", ["limit", "offset"])
def test_a_negative_limit_or_offset_is_refused(option):
    def function(t):
        t.put("a", "1")
        return t.scan(**{option: -1})

    with pytest.raises(InvalidArgumentError, match=option):
        blocking_table(FakeShard(b="2").answer).transact(function)


def run_with_conflict(fail):
    """The first run calls `fail` after its read has become outdated. A second run writes."""
    shard = FakeShard(k="old")

    def function(t):
        if t.get("k").value == b"old":
            shard.write(b"k", b"theirs")
            fail()
        t.put("k", "mine")

    blocking_table(shard.answer).transact(function)
    return shard.values()[b"k"]


def throw(error):
    raise error


@pytest.mark.parametrize(
    "fail",
    [
        partial(throw, ValueError("sold out")),
        partial(throw, SoftTimeLimitError),
        partial(throw, AlreadyExistsError("the name is taken")),
        partial(json.loads, "{1"),
        partial(next, iter(())),
        partial(TypeAdapter(int).validate_python, "x"),  # native code raises it, without arguments
    ],
)
def test_function_error_on_stale_rows_causes_a_retry(fail):
    assert run_with_conflict(fail) == b"mine"


def test_an_earlier_interruption_does_not_count():
    try:
        raise TimeoutError
    except TimeoutError:
        assert run_with_conflict(partial(throw, ValueError("sold out"))) == b"mine"


def plain_handler(number, frame):
    raise SoftTimeLimitError


def handler_without_arguments(number, frame):
    del number, frame
    raise SoftTimeLimitError


class Limit:
    def strike(self, reason, *_):
        throw(SoftTimeLimitError(reason))


@pytest.fixture
def strike():
    """Sends a signal to a handler."""
    before = signal.getsignal(signal.SIGUSR1)

    def strike(handler, *, uninstall=False):
        signal.signal(signal.SIGUSR1, handler)
        try:
            signal.raise_signal(signal.SIGUSR1)
        finally:
            if uninstall:
                signal.signal(signal.SIGUSR1, before)

    yield strike
    signal.signal(signal.SIGUSR1, before)


@pytest.mark.parametrize(
    ("handler", "uninstall"),
    [(plain_handler, True), (handler_without_arguments, False), (partial(Limit().strike, "too long"), True)],
)
def test_an_exception_of_a_signal_handler_reaches_the_caller(strike, handler, uninstall):
    with pytest.raises(SoftTimeLimitError):
        run_with_conflict(partial(strike, handler, uninstall=uninstall))


def test_an_error_in_response_to_a_signal_reaches_the_caller(strike):
    def fail():
        try:
            strike(plain_handler)
        except SoftTimeLimitError:
            raise RuntimeError("the job was stopped") from None

    with pytest.raises(RuntimeError, match="stopped"):
        run_with_conflict(fail)


def test_an_exception_from_another_thread_reaches_the_caller(without_gc):
    """The exception must not arrive inside `threading`, which it would corrupt. SimpleQueue runs no Python code."""
    victims = queue.SimpleQueue()

    def interrupt():
        victim = ctypes.c_ulong(victims.get(timeout=60))
        ctypes.pythonapi.PyThreadState_SetAsyncExc(victim, ctypes.py_object(SoftTimeLimitError))

    def fail():
        victims.put(threading.get_ident())
        while True:
            pass

    thread = threading.Thread(target=interrupt)
    thread.start()
    with pytest.raises(SoftTimeLimitError):
        run_with_conflict(fail)
    thread.join()


async def times_out():
    async with asyncio.timeout(0):
        await asyncio.Event().wait()


async def times_out_in_a_group():
    async with asyncio.TaskGroup() as group:
        group.create_task(times_out())


async def is_cancelled():
    asyncio.current_task().cancel()
    await asyncio.Event().wait()


async def converts_a_cancellation():
    try:
        await is_cancelled()
    except asyncio.CancelledError as error:
        raise RuntimeError("stopped") from error


async def fails():
    raise ValueError("sold out")


async def fails_in_a_group(*, while_waiting=True):
    async with asyncio.TaskGroup() as group:
        group.create_task(fails())
        if while_waiting:
            await asyncio.Event().wait()


async def is_cancelled_as_its_group_fails():
    asyncio.get_running_loop().call_soon(asyncio.current_task().cancel)
    await fails_in_a_group()


async def test_task_group_error_on_stale_rows_causes_a_retry():
    """The group cancels its parent task. Before Python 3.13, a parent that was leaving the group stays `cancelling`."""
    shard, waits = FakeShard(k="0"), [True, False, True]

    async def send(request):
        return shard.answer(request)

    async def function(t):
        await t.get("k")
        if waits:
            shard.write(b"k", b"theirs")
            await fails_in_a_group(while_waiting=waits.pop())
        t.put("k", "mine")

    await async_table(send).transact(function)
    assert shard.values() == {b"k": b"mine"}


@pytest.mark.parametrize(
    ("fail", "kind"),
    [
        (times_out, TimeoutError),
        (times_out_in_a_group, ExceptionGroup),
        (is_cancelled, asyncio.CancelledError),
        (converts_a_cancellation, RuntimeError),
        (is_cancelled_as_its_group_fails, ExceptionGroup),
    ],
)
async def test_time_limits_and_cancellations_of_tasks_reach_the_caller(fail, kind):
    shard = FakeShard(k="old")

    async def send(request):
        return shard.answer(request)

    async def function(t):
        if (await t.get("k")).value == b"old":
            shard.write(b"k", b"theirs")
            await fail()
        t.put("k", "mine")

    (outcome,) = await asyncio.gather(async_table(send).transact(function), return_exceptions=True)
    assert isinstance(outcome, kind) and shard.values() == {b"k": b"theirs"}


def failing_commits(shard, failure):
    def send(request):
        if not isinstance(request, CommitRequest):
            return shard.answer(request)
        return throw(failure) if isinstance(failure, Exception) else CommitResponse(status=Status(code=failure))

    return blocking_table(send)


@pytest.mark.parametrize(
    ("failure", "keys"),
    [
        (Status.UNAVAILABLE, "a"),
        (Status.TIMEOUT, "a"),
        (OutcomeUnknownError("lost"), "a"),
        (UnavailableError(""), "ab"),
    ],
)
def test_error_after_unvalidated_reads_is_chained_as_the_cause(failure, keys):
    def function(t):
        raise LookupError([t.get(key) for key in keys])

    with pytest.raises(UnavailableError) as raised:
        failing_commits(FakeShard(), failure).transact(function)
    assert isinstance(raised.value.__cause__, LookupError)


def test_a_function_that_only_reads_never_has_an_unknown_outcome():
    with pytest.raises(UnavailableError):
        failing_commits(FakeShard(), Status.TIMEOUT).transact(lambda t: t.get("k"))


@pytest.mark.parametrize("conflicts", [0, 2])
def test_a_function_that_commits_by_itself_writes_once(conflicts):
    shard, outcomes = FakeShard(n="0"), []

    def add_one(t):
        number = int(t.get("n").value)
        if len(outcomes) < conflicts:
            shard.write(b"n", b"0")
        t.put("n", str(number + 1))
        outcomes.append((t.commit(write=False), t.commit()))
        return number

    assert blocking_table(shard.answer).transact(add_one) == 0
    assert (outcomes, shard.values()) == ([(False, False)] * conflicts + [(True, True)], {b"n": b"1"})


def test_error_after_explicit_commit_does_not_rerun_the_function():
    shard = FakeShard(n="0")

    def add_one(t):
        t.put("n", str(int(t.get("n").value) + 1))
        t.commit()
        t.commit()

    with pytest.raises(InvalidArgumentError, match="used after its commit; what the function wrote was committed"):
        blocking_table(shard.answer).transact(add_one)
    assert shard.values() == {b"n": b"1"}


@pytest.mark.parametrize("failure", [OutcomeUnknownError("lost"), SoftTimeLimitError()])
def test_unanswered_explicit_commit_neither_reruns_nor_succeeds(failure):
    commits = []

    def send(request):
        commits.append(request)
        raise failure

    def function(t):
        t.put("k", "1")
        with suppress(type(failure)):
            t.commit()

    with pytest.raises(OutcomeUnknownError):
        blocking_table(send).transact(function)
    assert len(commits) == 1


def test_a_function_that_has_failed_cannot_be_committed_later():
    shard, kept = FakeShard(), []

    def function(t):
        kept.append(t)
        t.put("k", "1")
        raise ValueError("no")

    with pytest.raises(ValueError, match="no"):
        blocking_table(shard.answer).transact(function)
    with pytest.raises(InvalidArgumentError, match="nothing was written"):
        kept[0].commit()
    assert shard.values() == {}
