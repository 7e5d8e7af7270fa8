"""Hooks of both kinds around handlers of both kinds, and Django's connections."""

import asyncio
import contextvars
import functools
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext, suppress

import pytest
from flotta import InvalidArgumentError, hooks
from flotta._hooks.calls import await_with_hooks, call_with_hooks, run_dead_hooks, run_start_hooks, run_stop_hooks

from tests.harness.queues.registrations import no_registrations

PATH = contextvars.ContextVar("path", default="")


@pytest.fixture
def run():
    with no_registrations(), asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        yield runner.run


@pytest.fixture(params=["def", "async def"])
def call(request, run):
    def call_in_task(function):
        async def handler(job):
            return function(job)

        run(await_with_hooks(handler, "job"))

    return call_in_task if request.param == "async def" else lambda function: call_with_hooks(function, "job", run)


@pytest.fixture
def events(run):
    """The events of three hooks. The middle one is asynchronous."""
    events = []

    @contextmanager
    def step(name):
        token = PATH.set(PATH.get() + name)
        try:
            yield
        except BaseException as error:
            events.append(f"{name} {type(error).__name__}")
            raise
        else:
            events.append(name)
        finally:
            PATH.reset(token)

    hooks.around_job(lambda job: step("a"))

    @hooks.around_job
    async def middle(job):
        task = asyncio.current_task()
        with step("b"):
            yield
        assert asyncio.current_task() is task

    @hooks.around_job
    def inner(job):
        with step("c"):
            yield

    return events


def test_hooks_nest_and_share_context_variables(call, events):
    call(lambda job: events.append(PATH.get()))
    assert events == ["abc", "c", "b", "a"]


def test_exception_passes_through_every_hook(call, events):
    with pytest.raises(KeyError):
        call(lambda job: {}[job])
    assert events == ["c KeyError", "b KeyError", "a KeyError"]


def test_successful_exit_is_no_error_for_hooks(call, events):
    call(lambda job: sys.exit(0))
    assert events == ["c", "b", "a"]


@contextmanager
def signal_handler(number, handler):
    previous = signal.signal(number, handler)
    try:
        yield
    finally:
        signal.signal(number, previous)


def exit_at_signal(number, frame):
    sys.exit(0)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGUSR1])
def test_exit_of_a_signal_handler_is_an_error(call, events, number):
    with signal_handler(number, exit_at_signal), pytest.raises(SystemExit):
        call(lambda job: signal.raise_signal(number))
    assert events == ["c SystemExit", "b SystemExit", "a SystemExit"]


@pytest.mark.parametrize("on_signal", [exit_at_signal, signal.default_int_handler])
def test_exit_in_response_to_a_signals_exit_is_an_error(run, on_signal):
    def handler(job):
        try:
            signal.raise_signal(signal.SIGINT)
        except (SystemExit, KeyboardInterrupt):
            sys.exit(0)

    with signal_handler(signal.SIGINT, on_signal), pytest.raises(SystemExit):
        call_with_hooks(handler, "job", run)


def test_exit_after_a_handled_alarm_is_the_handlers_own(call, events):
    def handler(job):
        try:
            signal.raise_signal(signal.SIGUSR1)
        except ZeroDivisionError:
            sys.exit(0)

    with signal_handler(signal.SIGUSR1, lambda *_: 1 / 0):
        call(handler)
    assert events == ["c", "b", "a"]


def exit_without_arguments(number=None, frame=None):
    del number, frame
    sys.exit(0)


def test_exit_of_a_signal_handler_that_deletes_its_arguments_is_an_error(call):
    with signal_handler(signal.SIGTERM, exit_without_arguments), pytest.raises(SystemExit):
        call(lambda job: signal.raise_signal(signal.SIGTERM))


@pytest.mark.parametrize("shut_down", [lambda *_: sys.exit(0), lambda number=None, frame=None: sys.exit(0)])
def test_handler_may_call_a_signal_handler_itself(call, events, shut_down):
    with signal_handler(signal.SIGTERM, shut_down):
        call(lambda job: shut_down())
    assert events == ["c", "b", "a"]


def test_handler_may_share_a_decorator_with_a_signal_handler(call, events):
    def traced(function):
        return functools.wraps(function)(lambda *arguments: function(*arguments))

    with signal_handler(signal.SIGTERM, traced(exit_at_signal)):
        call(traced(lambda job: sys.exit(0)))
    assert events == ["c", "b", "a"]


def generate(*_):
    yield


async def generate_async(*_):
    yield


LAZY = [generate, generate_async, lambda *_: (letter for letter in "job"), lambda *_: map(print, "job")]


async def returning(result):
    await asyncio.sleep(0)
    return result


@pytest.mark.parametrize("lazy", [*LAZY, lambda: returning(generate())])
def test_job_fails_if_its_handler_returns_code_that_has_not_run(call, events, lazy):
    with pytest.raises(InvalidArgumentError, match=r"the handler returned a (generator|map), whose code has not run"):
        call(lambda job: lazy())
    assert events == [f"{name} InvalidArgumentError" for name in "cba"]


def test_handler_may_return_a_generator_that_has_ended(call, events):
    def exhaust(job):
        steps = generate()
        list(steps)
        return steps

    call(exhaust)
    assert events == ["c", "b", "a"]


def test_returned_coroutine_runs_inside_the_hooks(call, events):
    async def work():
        events.append("work")

    call(lambda job: returning(work()))
    assert events == ["work", "c", "b", "a"]


def test_returned_future_of_a_thread_fails_the_job(call, events):
    with ThreadPoolExecutor(1) as pool, pytest.raises(KeyError):
        call(lambda job: pool.submit({}.__getitem__, job))
    assert events == ["c KeyError", "b KeyError", "a KeyError"]


def test_exit_of_a_returned_coroutine_is_the_handlers_own(call, events):
    async def leave(code):
        sys.exit(code)

    call(lambda job: leave(0))
    with pytest.raises(SystemExit):
        call(lambda job: leave(1))
    assert events == ["c", "b", "a", "c SystemExit", "b SystemExit", "a SystemExit"]


def test_handler_may_return_an_awaitable_that_returns_itself(call, events):
    class Row:
        def __await__(self):
            events.append("awaited")
            return returning(self).__await__()

    call(lambda job: Row())
    assert events == ["awaited", "c", "b", "a"]


@pytest.mark.parametrize("start", [asyncio.create_task, asyncio.gather])
async def test_returned_task_fails_the_job(start):
    async def fail(job):
        await asyncio.sleep(0)
        raise KeyError(job)

    async def handler(job):
        return start(fail(job))

    with pytest.raises(KeyError):
        await await_with_hooks(handler, "job")


@pytest.mark.parametrize("lazy", LAZY)
@pytest.mark.parametrize("wrap", [lambda result: result, returning])
def test_hook_that_returns_code_that_has_not_run_fails(run, lazy, wrap):
    hooks.on_start(lambda: wrap(lazy()))
    with pytest.raises(InvalidArgumentError, match=r"hook .*lambda> returned a"):
        run_start_hooks(run)


def test_removed_hook_is_not_called(call, run):
    calls = []

    def note(*_):
        calls.append("note")
        return nullcontext()

    for register in (hooks.on_start, hooks.on_stop, hooks.around_job, hooks.around_job, hooks.on_dead):
        register(note)
    hooks.on_stop(lambda: calls.append("other"))
    hooks.remove(note)
    run_start_hooks(run)
    call(calls.append)
    run_dead_hooks("mail", None, run)
    run_stop_hooks(run)
    assert calls == ["job", "other"]
    with pytest.raises(InvalidArgumentError, match="not a registered hook"):
        hooks.remove(note)


def test_hook_that_removes_itself_does_not_skip_the_next(call):
    calls = []

    @hooks.around_job
    def once(job):
        hooks.remove(once)
        calls.append("once")
        yield

    hooks.around_job(lambda job: calls.append("always") or nullcontext())
    call(calls.append)
    call(calls.append)
    assert calls == ["once", "always", "job", "always", "job"]


def test_hook_that_another_one_registers_runs_too(call, run):
    calls = []
    hooks.on_start(lambda: hooks.on_start(lambda: calls.append("start")))

    @hooks.around_job
    def load_plugin(job):
        hooks.around_job(lambda job: calls.append("around") or nullcontext())
        yield

    run_start_hooks(run)
    call(calls.append)
    assert calls == ["start", "around", "job"]


def test_hook_can_suppress_an_exception(call, events):
    @hooks.around_job
    async def ignore(job):
        with suppress(KeyError):
            yield

    call(lambda job: {}[job])
    assert events == ["c", "b", "a"]


@pytest.mark.parametrize("cancellations", [1, 3])
def test_timeouts_of_a_hook_wait_for_a_thread_and_do_not_hide_its_exception(run, cancellations):
    tasks = []

    @hooks.around_job
    async def ignore_timeouts(job):
        tasks.append(asyncio.current_task())
        with suppress(asyncio.CancelledError):
            yield

    def handler(job):
        for _ in range(cancellations):
            tasks[0].cancel()
            run(asyncio.sleep(0))
        raise KeyError(job)

    with pytest.raises(KeyError):
        call_with_hooks(handler, "job", run)


def test_handler_does_not_run_if_a_hook_fails(call, events):
    @hooks.around_job
    async def fail(job):
        yield {}[job]

    with pytest.raises(KeyError):
        call(events.append)
    assert events == ["c KeyError", "b KeyError", "a KeyError"]


def test_hook_without_a_context_manager_fails_the_job(call):
    hooks.around_job(lambda job: None)
    with pytest.raises(InvalidArgumentError, match="returned NoneType"):
        call(pytest.fail)


@pytest.mark.parametrize(
    ("register", "run_hooks", "expected"),
    [
        (hooks.on_start, run_start_hooks, [1]),
        (hooks.on_stop, run_stop_hooks, [3, 1]),
        (hooks.on_dead, lambda run: run_dead_hooks("mail", None, run), [1, 3]),
    ],
)
def test_only_a_failed_start_skips_the_other_hooks(run, register, run_hooks, expected):
    called = []

    @register
    async def first(*_):
        called.append(1)

    register(lambda *_: 1 / 0)
    register(lambda *_: called.append(3))
    with pytest.raises(ZeroDivisionError):
        run_hooks(run)
    assert called == expected


@pytest.mark.parametrize(
    ("register", "function", "message"),
    [
        (hooks.on_start, lambda: (yield), "must not be a generator"),
        (hooks.on_stop, None, "not a callable"),
        (hooks.on_dead, lambda job: None, r"function\(queue, job\)"),
        (hooks.around_job, asyncio.sleep, "must yield once"),
    ],
)
def test_unusable_hook_is_refused(run, register, function, message):
    with pytest.raises(InvalidArgumentError, match=message):
        register(function)


DJANGO = """
import asyncio
import django
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connections
from flotta import hooks
from flotta._hooks.django_connections import await_as_request, call_as_request, run_dead_hooks_as_request

call_as_request(id, "Django has no settings yet", None)
database = {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db"}
settings.configure(DEBUG=True, DATABASES={"default": database, "kept": database | {"CONN_MAX_AGE": None}})
django.setup()

def query(alias):
    connections[alias].cursor().execute("select 1")
    return connections[alias]

call_as_request(lambda alias: query(alias).connection.close(), "default", None)
call_as_request(query, "default", None)
call_as_request(query, "kept", None)
print(connections["default"].connection, bool(connections["kept"].connection), connections["kept"].queries)

async def main():
    used = []

    async def handler(job):
        used.append(await sync_to_async(query)("kept"))

    await asyncio.gather(await_as_request(handler, 1), await_as_request(handler, 2))
    print([wrapper.connection for wrapper in set(used)])

asyncio.run(main())

hidden = []

async def query_behind_decorator():
    hidden.append(await sync_to_async(query)("kept"))

call_as_request(lambda job: query_behind_decorator(), 1, asyncio.run)
print(hidden[0].connection)

@hooks.on_dead
def lose_connection(queue, job):
    query("default").connection.close()

@hooks.on_dead
async def lose_connection_in_task(queue, job):
    await sync_to_async(lose_connection)(queue, job)

for _ in range(2):
    run_dead_hooks_as_request("mail", None, asyncio.run)
"""


def test_django_connections_last_as_in_requests(tmp_path):
    done = subprocess.run([sys.executable, "-c", DJANGO], cwd=tmp_path, capture_output=True, text=True, timeout=100)
    assert (done.stdout, done.stderr) == ("None True []\n[None, None]\nNone\n", "")
