"""The parts of `flotta worker` that need no server and no process."""

import sys
from unittest import mock

import pytest
from flotta import AsyncClient, Client, InvalidArgumentError, cli
from flotta._core.queues import handlers
from flotta._workers import WorkerOptions, feeds, loading
from flotta._workers.prefetch import AHEAD_MAX, Prefetch

ADDRESS = "unix:/no/such/socket"  # nothing here connects
QUEUE = f"from flotta import Client\nmail = Client({ADDRESS!r}).queue('mail')\n"
HANDLER = "@mail.handler()\ndef send(job): pass\n"


@pytest.fixture(autouse=True)
def registry():
    yield
    handlers.REGISTERED.clear()


def test_decorator_returns_the_function():
    def send(job, retries=0):
        pass

    assert Client(ADDRESS).queue("mail").handler(concurrency=2)(send) is send
    assert [(handler.function, handler.concurrency) for handler in handlers.REGISTERED] == [(send, 2)]


@pytest.mark.parametrize("options", [{"concurrency": 0}, {"concurrency": 1001}, {"lease_ms": 1}, {"run_ms_max": -1}])
def test_bad_option_is_named(options):
    with pytest.raises(InvalidArgumentError, match=next(iter(options))):
        Client(ADDRESS).queue("mail").handler(**options)


@pytest.mark.parametrize(
    ("client_class", "function", "message"),
    [
        (Client, lambda: None, "one argument"),
        (Client, "send", "one argument"),
        (Client, lambda job: (yield), "generator"),
        (AsyncClient, lambda job: None, "async def"),
    ],
)
def test_function_that_cannot_run_a_job_is_refused(client_class, function, message):
    with pytest.raises(InvalidArgumentError, match=message):
        client_class(ADDRESS).queue("mail").handler()(function)
    assert handlers.REGISTERED == []


@pytest.mark.parametrize(
    ("source", "words", "message"),
    [
        (None, [], "cannot import app_jobs: No module named 'app_jobs'; pass a name such as"),
        ("import app_missing", [], "line 1, in <module>\n    import app_missing\nModuleNotFoundError"),
        ("def (", [], "SyntaxError"),
        ("raise SystemExit(0)", [], "SystemExit: 0"),
        ("raise OSError('\\x1b[2J')", [], "OSError: \\x1b[2J"),
        (QUEUE, [], "no handler in app_jobs"),
        (QUEUE + HANDLER.replace("()", ""), [], "TypeError: Queue.handler()"),
        (QUEUE + HANDLER + HANDLER.replace("send", "post"), [], "two handlers: app_jobs.send and app_jobs.post"),
        (QUEUE + HANDLER, ["--queue", "post"], "queue 'post' has no handler; these do: mail"),
        (QUEUE + HANDLER, ["--processes", "0"], "--processes is 0; it must be from 1 to 256"),
        (QUEUE + HANDLER, ["--recycle-after", "0"], "--recycle-after is 0"),
    ],
)
def test_bad_command_is_explained(source, words, message, tmp_path, monkeypatch, capsys):
    if source is not None:
        (tmp_path / "app_jobs.py").write_text(source)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setattr(loading, "set_up_logging", mock.Mock())
    try:
        with pytest.raises(SystemExit) as ended:
            cli.build()(["worker", "app_jobs", *words])
    finally:
        sys.modules.pop("app_jobs", None)
    assert ended.value.code == 2
    assert message in capsys.readouterr().err


def prefetch_after(run_s, last_take):
    prefetch = Prefetch()
    prefetch.note_take(last_take)
    prefetch.note_run(run_s)
    return prefetch


def test_only_quick_and_plentiful_jobs_are_prefetched():
    assert Prefetch().jobs_ahead(8) == 0
    assert prefetch_after(0.03, 100).jobs_ahead(8) == 0
    assert prefetch_after(0.01, 100).jobs_ahead(8) == 40
    assert prefetch_after(0, 0).jobs_ahead(8) == 0
    assert prefetch_after(0, 3).jobs_ahead(8) == 6
    assert prefetch_after(0, 1000).jobs_ahead(8) == AHEAD_MAX
    assert prefetch_after(0, 1000).jobs_ahead(0) == 0


def test_slow_job_ends_prefetching():
    finished = prefetch_after(0, 100)
    finished.note_run(1)
    running = prefetch_after(0, 100)
    running.note_stall()
    assert (finished.jobs_ahead(8), running.jobs_ahead(8)) == (0, 0)


@pytest.mark.parametrize(("last_take", "prefetches"), [(1, False), (2, True)])
def test_busy_worker_takes_no_job_from_a_queue_that_may_be_limited(last_take, prefetches, monkeypatch):
    consumer = mock.Mock()
    monkeypatch.setattr(feeds, "BackgroundConsumer", lambda *_: consumer)
    monkeypatch.setattr(feeds, "Prefetch", lambda: prefetch_after(0, last_take))
    feed = feeds.QueueFeed(0, mock.Mock(), WorkerOptions(list), mock.Mock(), mock.Mock())
    feed.start(mock.Mock())
    feed.take_if_needed(free_slots=0)
    assert consumer.take.called == prefetches
