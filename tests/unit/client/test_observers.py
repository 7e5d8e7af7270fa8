"""Which calls the observers get, what they see of them, and that they cannot change them."""

import asyncio
import inspect
import logging
import pickle
import queue
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from unittest import mock

import flotta
import grpc
import pytest
from flotta import AsyncClient, Client, InvalidArgumentError, observers
from flotta._async.primitives import Background
from flotta.observers import CallInfo, record_calls
from flotta_proto.kvdb.gateway_pb2 import Status
from opentelemetry import context
from opentelemetry.sdk.trace import SpanProcessor, TracerProvider
from opentelemetry.trace import SpanKind, StatusCode, get_current_span

from scripts.free_ports import free_address
from tests.harness.client.fake_gateway import FakeGateway
from tests.harness.client.observing import added, traced
from tests.harness.loop_thread import LoopThread

REFUSAL = Status(code=Status.INVALID_ARGUMENT, message="secret message")


@pytest.fixture
def gateway():
    with LoopThread() as loop:
        gateway = loop.run(FakeGateway().start())
        yield gateway
        loop.run(gateway.kill())


@pytest.fixture
def client(gateway):
    with Client(gateway.address, token="secret-token", timeout_ms=30_000) as client:
        yield client


@pytest.fixture
async def async_client(gateway):
    async with AsyncClient(gateway.address, timeout_ms=30_000) as client:
        yield client


def keys_of(calls):
    return sorted(key for call in calls for key in call.keys)


def test_retries_belong_to_one_call(gateway, client):
    gateway.script = [grpc.StatusCode.UNAVAILABLE, Status(code=Status.RATE_LIMITED, retry_after_ms=50)]
    with record_calls() as calls:
        client.put("a", "1")
        client.get("b")
    assert calls[0].duration_ms >= 50
    assert [replace(call, duration_ms=0) for call in calls] == [
        CallInfo(operation="put", table="default", rows=1, retries=2),
        CallInfo(operation="get", table="default", rows=0),
    ]


def test_only_an_observer_that_asks_gets_keys(client):
    with record_calls() as plain, record_calls(keys=True) as keyed:
        client.put(key="a", value="1")
        assert len(client.get_many(str(number) for number in range(150))) == 150
        client.batch(iter([flotta.Put("b", "1")]))
        with pytest.raises(InvalidArgumentError, match="key is 7"):
            client.delete(7)
    assert [call.keys for call in keyed] == [(b"a",), tuple(b"%d" % number for number in range(100)), (b"b",), ()]
    assert [call.keys for call in plain] == [()] * 4


def test_nothing_shows_keys_values_tokens_or_messages(gateway, client, caplog):
    caplog.set_level(logging.DEBUG, "flotta.calls")
    gateway.script = [None, None, REFUSAL]
    with record_calls() as calls, traced() as spans, added(lambda call: 1 / 0):
        client.put("secret key", "secret value")
        client.get("secret key")
        with pytest.raises(InvalidArgumentError, match="secret message"):
            client.get("secret key")
    lines = [record.message for record in caplog.records if record.name == "flotta.calls"]
    assert [line.partition(" duration_ms=")[0] for line in lines] == [
        "put table=default rows=1",
        "get table=default rows=1",
        "get table=default error=InvalidArgumentError",
    ]
    assert "secret" not in f"{calls} {caplog.text} {[span.to_json() for span in spans]}"
    assert [span.status.status_code for span in spans] == [StatusCode.UNSET, StatusCode.UNSET, StatusCode.ERROR]
    assert spans[2].attributes["error.type"] == "flotta.errors.InvalidArgumentError"


@pytest.mark.parametrize("parent", ["root", "flotta"])
def test_inherited_debug_level_logs_no_calls(client, caplog, parent):
    caplog.set_level(logging.DEBUG, parent)
    client.get("a")
    with record_calls():
        client.get("a")
    assert "flotta.calls" not in [record.name for record in caplog.records]


def test_native_error_of_an_observer_is_no_interruption(client, caplog):
    with added(lambda call: queue.SimpleQueue().get_nowait()):
        assert client.put("a", "1") == 1
    assert "Empty" in caplog.text


def test_name_cannot_forge_a_log_line():
    assert str(CallInfo(operation="get", table="a\nb")) == "get table=a\\nb duration_ms=0.0"


@pytest.mark.parametrize("error", [ValueError("no"), TimeoutError("no"), flotta.UnavailableError("no")])
async def test_failing_observer_changes_no_outcome(gateway, client, async_client, caplog, error):
    gateway.script = [None, None, REFUSAL]
    with added(mock.Mock(side_effect=error)), record_calls() as calls:
        assert client.put("a", "1") == 1
        assert (await async_client.get("a")).value == b"1"
        with pytest.raises(InvalidArgumentError):
            client.get("a")
    assert len(calls) == len(gateway.seen) == caplog.text.count("an observer of calls failed") == 3


@pytest.mark.parametrize("method", ["on_start", "on_end"])
def test_failing_span_processor_changes_no_outcome(client, caplog, method):
    processor = SpanProcessor()
    setattr(processor, method, mock.Mock(side_effect=ValueError("broken")))
    provider = TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(processor)
    with traced(provider):
        assert client.put("a", "1") == 1
    assert "broken" in caplog.text
    assert not get_current_span().get_span_context().is_valid


def test_failing_log_handler_changes_no_outcome(client, caplog, monkeypatch, capsys):
    caplog.set_level(logging.DEBUG, "flotta.calls")
    monkeypatch.setattr(logging.getLogger("flotta"), "handlers", [logging.Handler()])
    assert client.put("a", "1") == 1
    assert "NotImplementedError" in capsys.readouterr().err


def test_time_limit_inside_an_observer_propagates(client):
    def interrupt(number, frame):
        raise TimeoutError("time limit")

    before = signal.signal(signal.SIGUSR1, interrupt)
    try:
        with traced() as spans, added(lambda call: signal.raise_signal(signal.SIGUSR1)), pytest.raises(TimeoutError):
            client.get("a")
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert len(spans) == 1


def test_calls_of_an_observer_are_not_reported(gateway, client):
    with added(lambda call: client.put("last", call.operation)), record_calls() as calls:
        client.get("a")
    assert [call.operation for call in calls] == ["get"]
    assert gateway.rows[b"last"].value == b"get"


def test_observer_is_added_once_and_can_be_removed(client):
    @dataclass
    class Unhashable:
        def __call__(self, call):
            calls.append(call)

    calls = []
    with added(calls.append), added(Unhashable()):
        observers.add(calls.append)
        client.get("a")
    client.get("a")
    assert len(calls) == 2
    with pytest.raises(InvalidArgumentError, match="not an observer"):
        observers.remove(calls.append)
    with pytest.raises(InvalidArgumentError, match="function is async"):
        observers.add(asyncio.sleep)


def test_add_works_as_a_decorator(client):
    @observers.add
    def collect(call):
        calls.append(call)

    calls = []
    client.get("a")
    observers.remove(collect)
    client.get("a")
    assert len(calls) == 1


async def test_concurrent_blocks_get_their_own_calls(client, async_client):
    async def request(key):
        with record_calls(keys=True) as calls:
            await asyncio.gather(async_client.get(key), async_client.put(key, ""), asyncio.to_thread(client.get, key))
        return keys_of(calls)

    with record_calls() as outer:
        assert await asyncio.gather(request("a"), request("b")) == [[b"a"] * 3, [b"b"] * 3]
    assert len(outer) == 6


def test_other_threads_are_recorded_on_request(client):
    with ThreadPoolExecutor(4) as pool, record_calls() as own, record_calls(keys=True, all_threads=True) as calls:
        list(pool.map(client.get, "abcd"))
    assert own == []
    assert keys_of(calls) == [b"a", b"b", b"c", b"d"]


async def test_block_omits_background_work_and_later_calls(async_client):
    done = asyncio.Event()

    async def work():
        await async_client.get("background")
        done.set()

    with record_calls() as calls:
        background = Background(work)
        await done.wait()
        later = asyncio.create_task(async_client.get("later"))
    await later
    await background.stop()
    assert calls == []


async def test_cancelled_call_is_reported(async_client):
    with record_calls() as calls, traced() as spans, pytest.raises(TimeoutError):
        async with asyncio.timeout(0):
            await async_client.get("a")
    assert [call.error for call in calls] == [asyncio.CancelledError]
    (span,) = spans
    assert span.status.status_code is StatusCode.UNSET
    assert "error.type" not in span.attributes
    assert span.attributes["flotta.interrupted_by"] == "asyncio.exceptions.CancelledError"


async def test_background_work_leaves_the_callers_trace(async_client):
    done = asyncio.Event()

    async def work():
        await async_client.get("background")
        done.set()

    provider = TracerProvider(shutdown_on_exit=False)
    with traced(provider) as spans, provider.get_tracer("test").start_as_current_span("request") as request:
        background = Background(work)
        await done.wait()
        await async_client.count()
    await background.stop()
    assert {span.name: span.parent for span in spans} == {
        "get default": None,
        "count default": request.get_span_context(),
        "request": None,
    }


def test_suppressed_call_has_no_span_here_or_in_the_gateway(gateway, client):
    provider = TracerProvider(shutdown_on_exit=False)
    with traced(provider) as spans, record_calls() as calls, provider.get_tracer("test").start_as_current_span("check"):
        token = context.attach(context.set_value(context._SUPPRESS_INSTRUMENTATION_KEY, True))
        client.get("a")
        context.detach(token)
        client.put("a", "1")
    assert [span.name for span in spans] == ["put default", "check"]
    assert [bool(request.ctx.traceparent) for request in gateway.seen] == [False, True]
    assert len(calls) == 2


def test_span_names_the_gateway_after_a_failover(gateway):
    with Client(f"{free_address()},{gateway.address}", timeout_ms=30_000) as client, traced() as spans:
        client.get("a")
    assert [f"{span.attributes['server.address']}:{span.attributes['server.port']}" for span in spans] == [
        gateway.address
    ]


@pytest.mark.parametrize(
    ("address", "expected"),
    [("[::1]:7001", ["::1", 7001]), ("localhost", ["localhost", 7000]), ("unix:///run/flotta", ["/run/flotta", None])],
)
def test_span_names_the_server_of_a_call_that_sends_nothing(address, expected):
    with Client(address) as client, traced() as spans, pytest.raises(InvalidArgumentError):
        client.delete(7)
    assert [spans[0].attributes.get(name) for name in ("server.address", "server.port")] == expected


def test_request_carries_the_span_of_its_call(gateway, client):
    gateway.script = [grpc.StatusCode.UNAVAILABLE]
    with traced(keys=True) as spans:
        client.get("a")
    (span,) = spans
    assert (span.name, span.kind) == ("get default", SpanKind.CLIENT)
    assert span.attributes == {
        "db.system.name": "flotta",
        "db.operation.name": "get",
        "db.collection.name": "default",
        "server.address": "127.0.0.1",
        "server.port": int(gateway.address.rpartition(":")[2]),
        "flotta.rows": 0,
        "flotta.retries": 1,
        "flotta.keys": ("a",),
    }
    assert f"{span.context.span_id:016x}" in gateway.seen[0].ctx.traceparent
    client.get("a")
    assert not gateway.seen[-1].ctx.traceparent


def test_only_tracing_needs_opentelemetry(gateway):
    program = f"""
import sys
sys.modules["opentelemetry"] = None
from flotta import Client, observers
with Client({gateway.address!r}, timeout_ms=30_000) as client, observers.record_calls() as calls:
    client.get("a")
print(len(calls))
observers.start_tracing()
"""
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert result.stdout == "1\n"
    assert "start_tracing needs OpenTelemetry" in result.stderr


def test_every_method_that_sends_requests_is_observed():
    classes = ["Client", "Conditional", "Index", "Queue", "Session", "Snapshot", "Transaction", "TransactionIndex"]
    undecorated = {
        f"{kind}.{name}"
        for kind in classes
        for name, method in inspect.getmembers(getattr(flotta, f"Async{kind}"), inspect.iscoroutinefunction)
        if not name.startswith("_") and not hasattr(method, "__wrapped__")
    }
    delegating = {"Client.get", "Session.get", "Queue.dead"}
    assert undecorated == delegating | {"Client.close", "Client.live"}


def test_a_call_can_be_pickled():
    run = CallInfo(operation="job.run", table="users", duration_ms=1.5, keys=(b"a",), outcome="dead")
    assert pickle.loads(pickle.dumps(run)) == run
