"""New calls wait while their flow is full, and calls that have begun do not. The test answers each request itself."""

import asyncio
import time
from types import SimpleNamespace

import pytest
from flotta import AsyncClient, Client, UnavailableError, outside_transaction
from flotta._async.channels import AsyncChannels
from flotta._async.scheduling import admission, client_state
from flotta._core.requests import flow_window
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.flow_window import (
    LATER_DELAY_S,
    MIN_SIZE,
    TRANSACTIONS,
    UPLOADS_SIZE,
    USUAL_SIZE,
    FlowKey,
    FlowWindow,
    Sent,
)
from flotta._sync.channels import Channels
from flotta.transport.methods import HEALTH
from flotta.transport.pipeline import CALL_BYTES_MAX
from flotta_proto.flotta.kv_pb2 import ScanResponse
from flotta_proto.flotta.txn_pb2 import CommitResponse, OpenTablesResponse
from flotta_proto.kvdb.gateway_pb2 import GetResponse, KeyValue, Status

HOUR_MS = 3_600_000
WINDOW = 4
OK = GetResponse(status=Status(code=Status.OK)).SerializeToString()  # every response begins with its status
OPENED = OpenTablesResponse(status=Status(code=Status.OK), snapshots=[{}]).SerializeToString()
IN_TWO_SHARDS = CommitResponse(status=Status(code=Status.INVALID_ARGUMENT, shard_id="shard-0"), shard_count=2)


class Gateway:
    """Holds all requests until `answer`."""

    def __init__(self):
        self.open = {}
        self.methods = []

    async def call(self, _address, rpc, *_):
        self.methods.append(rpc.path.rpartition("/")[2])
        self.open[rpc] = asyncio.get_running_loop().create_future()
        try:
            rpc.reply = await self.open[rpc]
        finally:
            del self.open[rpc]
        return rpc

    async def answer(self):
        """Answer the open requests. Returns the methods of those that follow."""
        self.methods = []
        for rpc, reply in self.open.items():
            reply.set_result(OPENED if rpc.path.endswith("/OpenTables") else OK)
        await settle()
        return self.methods


async def settle():
    for _ in range(20):
        await asyncio.sleep(0)


@pytest.fixture
def gateway(monkeypatch):
    gateway = Gateway()
    monkeypatch.setattr(AsyncChannels, "call", gateway.call)
    monkeypatch.setattr(client_state, "BUSY_FROM", 0)
    monkeypatch.setattr(admission, "WIDEN_S", HOUR_MS)
    for name in ("USUAL_SIZE", "LONG_CALLS_SIZE", "MIN_SIZE", "MAX_SIZE"):
        monkeypatch.setattr(flow_window, name, WINDOW)
    return gateway


@pytest.fixture
async def client(gateway):
    async with AsyncClient("127.0.0.1:1", timeout_ms=HOUR_MS) as client:
        yield client


@pytest.fixture
async def start(client):
    """Starts calls. At the end all are cancelled, which must leave nothing behind."""
    tasks = []

    async def start(calls):
        started = [asyncio.ensure_future(call) for call in calls]
        tasks.extend(started)
        await settle()
        return started

    yield start
    while not all(task.done() for task in tasks):  # a cancelled snapshot still sends a request
        for task in tasks:
            task.cancel()
        await settle()
    await settle()
    state = client._calls.cluster
    assert not (state.open_requests or state.admission.waiting or state.admission._flows or state.admission._expiries)


@pytest.mark.parametrize(("kind", "expected"), [(TRANSACTIONS, [0, 2, 1]), ("Get", [0, 1, 2])])
async def test_only_long_calls_are_late_after_half_of_their_time(gateway, monkeypatch, kind, expected):
    flows = admission.Admission()
    key = FlowKey("table", kind)
    places = [flows.take_place(key, has_begun=True) for _ in range(WINDOW)]
    order = []

    async def call(number):
        await flows.admit(key, Attempts(HOUR_MS))
        order.append(number)

    calls = asyncio.gather(*map(call, range(3)))
    await settle()
    later_s = time.monotonic() + 0.6 * HOUR_MS / 1000
    monkeypatch.setattr(admission, "time", SimpleNamespace(monotonic=lambda: later_s))
    for place in places:
        flows.vacate(place)
    await calls
    assert order == expected


async def test_parked_requests_hold_no_place(client, gateway, start):
    await start(client.get("k") for _ in range(4 * WINDOW))
    for rpc in list(gateway.open):
        rpc.on_parked()
    await settle()
    assert len(gateway.open) == 2 * WINDOW
    assert await gateway.answer() == ["Get"] * WINDOW


async def test_parked_openings_of_snapshots_keep_their_places(client, gateway, start):
    await start(client.table("t").snapshot().__aenter__() for _ in range(2 * WINDOW))
    assert [rpc.on_parked for rpc in gateway.open] == [None] * WINDOW
    assert await gateway.answer() == ["OpenTables"] * WINDOW


async def test_snapshots_of_other_tables_do_not_wait(client, gateway, start):
    await start(client.snapshot("t", "lost").__aenter__() for _ in range(2 * WINDOW))
    await start([client.table("t").snapshot().__aenter__()])
    assert len(gateway.open) == WINDOW + 1


async def test_snapshots_finish_before_new_ones_open(client, gateway, start):
    async def read():
        async with client.table("t").snapshot() as view:
            await view.count()

    await start(read() for _ in range(3 * WINDOW))
    assert gateway.methods == ["OpenTables"] * WINDOW
    for method in ("Scan", "Close", *("OpenTables", "Scan", "Close") * 2):
        assert await gateway.answer() == [method] * WINDOW
    assert await gateway.answer() == []


async def test_transactions_finish_before_new_functions_run(client, gateway, start):
    began = []

    async def read_three(t):
        began.append(t)
        for key in "abc":
            await t.get(key)

    await start(client.transact(read_three) for _ in range(3 * WINDOW))
    for _ in range(2):
        assert await gateway.answer() == ["Get"] * WINDOW
    assert len(began) == WINDOW


async def test_functions_hold_no_place_and_start_in_order(client, start):
    began = []
    all_began = asyncio.Event()

    async def transact(number):
        async def wait_for_all(_t):
            began.append(number)
            await all_began.wait()

        await client.transact(wait_for_all)

    calls = await start(map(transact, range(3 * WINDOW)))
    assert began == list(range(3 * WINDOW))
    all_began.set()
    await asyncio.gather(*calls)


async def test_call_within_a_function_passes_a_full_flow(client, gateway, start):
    is_full = asyncio.Event()

    async def get_later(_t):
        await is_full.wait()
        with outside_transaction():
            await client.get("nested")

    await start([client.transact(get_later), *(client.get("k") for _ in range(2 * WINDOW))])
    is_full.set()
    await settle()
    assert len(gateway.open) == WINDOW + 1


async def test_later_page_passes_a_full_flow(client, gateway, start):
    await start(client.scan().first() for _ in range(2 * WINDOW))
    await start([client.scan(token=b"next").first()])
    assert len(gateway.open) == WINDOW + 1


@pytest.mark.parametrize("knows_layout", [False, True])
async def test_put_many_writes_its_shards_past_a_full_flow(client, gateway, start, knows_layout):
    layout = CommitResponse()
    layout.CopyFrom(IN_TWO_SHARDS)
    if knows_layout:  # it begins with a dry run
        client._calls.cluster.layouts["default"] = ("default", 2)
        layout.status.code = Status.OK
    await start([client.put_many({str(number): "bulk" for number in range(20)}, atomic=False)])
    (first,) = gateway.open.values()
    await start(client.touch("k", ttl_ms=1_000) for _ in range(2 * WINDOW))
    first.set_result(layout.SerializeToString())
    await settle()
    assert sum(b"bulk" in rpc.message for rpc in gateway.open) == 2


async def test_delete_range_deletes_its_pieces_past_a_full_flow(client, gateway, start):
    await start(client.touch("other", ttl_ms=1_000) for _ in range(2 * WINDOW))
    await start([client.delete_range(prefix="k")])
    page = ScanResponse(status=Status(code=Status.OK), entries=[KeyValue(key=b"k", version=1)])
    cleared = GetResponse(status=Status(code=Status.OK))
    for response in (page, IN_TWO_SHARDS, cleared, page):
        *_, newest = gateway.open.values()
        newest.set_result(response.SerializeToString())
        await settle()
    assert gateway.methods.count("Commit") == WINDOW + 2


async def test_silent_table_delays_no_other_table_or_kind(client, gateway, start):
    silent = client.table("silent")
    await start(silent.scan().first() for _ in range(2 * WINDOW))
    await start([client.table("other").scan().first(), silent.count(), silent.get("k")])
    assert len(gateway.open) == WINDOW + 3


async def test_long_polls_hold_no_place(client, gateway, start):
    exchange = client._calls.cluster.exchange
    await start(exchange(HEALTH, b"", Attempts(HOUR_MS), waits=True) for _ in range(2 * WINDOW))
    await start([exchange(HEALTH, b"", Attempts(HOUR_MS))])
    assert len(gateway.open) == 2 * WINDOW + 1


async def test_new_consumer_takes_turns_with_producers(client, gateway, start):
    client._calls.cluster.job_queues.checked_tables.add("jobs")
    queue = client.queue("q", table="jobs")
    await start(queue.put(b"job", dedup=str(number)) for number in range(5 * WINDOW))
    keeper = queue.consume()._keeper
    await start([keeper._register("new-lease")])
    assert not any(b"new-lease" in rpc.message for rpc in gateway.open)
    for reply in gateway.open.values():
        reply.cancel()
    await settle()
    assert any(b"new-lease" in rpc.message for rpc in gateway.open)


async def test_excess_times_out_unsent(client, gateway, start):
    await start(client.put("k", "v") for _ in range(WINDOW))
    attempts = Attempts(20)
    with pytest.raises(UnavailableError, match="the request was not sent"):
        await client.put("k", "v", timeout_ms=20)
    assert attempts.is_over()
    assert len(gateway.methods) == WINDOW


async def test_call_that_is_cancelled_as_it_is_admitted_passes_its_place_on(client, gateway, start):
    calls = await start(client.get("k") for _ in range(3 * WINDOW))
    for call in calls[:WINDOW]:
        call.cancel()
    for _ in range(2):
        await asyncio.sleep(0)
    for call in calls[WINDOW : 2 * WINDOW]:
        call.cancel()
    await settle()
    assert len(gateway.open) == WINDOW
    assert len(gateway.methods) == 2 * WINDOW


@pytest.mark.parametrize(("size", "window"), [(CALL_BYTES_MAX + 1, 128), (1 << 20, 16), (3 << 19, 16)])
async def test_waiting_upload_has_no_request(client, gateway, start, monkeypatch, size, window):
    monkeypatch.setattr(client_state, "BUSY_FROM", 1_000)
    ids = client._calls.ids
    made = []
    new_id = ids.new
    monkeypatch.setattr(type(ids), "new", lambda _: made.append(None) or new_id())
    await start(client.put("k", bytes(size)) for _ in range(2 * window))
    assert len(made) == len(gateway.open) == window


async def test_waiting_reservation_takes_no_place_of_transactions(client, gateway, start):
    began = []

    async def reserve(t):
        began.append(t)
        t.put("hot", b"")
        await t._run.contention.reservation.take(t._run, t._run)

    await start(client.transact(reserve) for _ in range(3 * WINDOW))
    assert gateway.methods == ["Reserve"] * len(began) == ["Reserve"] * 3 * WINDOW


def test_uploads_of_two_tables_take_turns_in_the_blocking_client(monkeypatch):
    flows = set()

    def call(_channels, _address, rpc, *_):
        flows.add(rpc.flow)
        rpc.reply = OK
        return rpc

    monkeypatch.setattr(Channels, "call", call)
    with Client("127.0.0.1:1") as client:
        for table in ("one", "other"):
            client.table(table).put("k", bytes(CALL_BYTES_MAX + 1))
    assert len(flows) == 2


async def test_stalled_flow_lets_further_calls_pass(client, gateway, start, monkeypatch):
    monkeypatch.setattr(admission, "WIDEN_S", 0)
    monkeypatch.setattr(flow_window, "USUAL_SIZE", USUAL_SIZE)
    await start(client.put("k", bytes(1 << 20)) for _ in range(3 * UPLOADS_SIZE))
    assert len(gateway.open) == 3 * UPLOADS_SIZE


def size_after(window, open_requests, took_s, *, has_begun):
    """So many requests are sent together, and answered together."""
    sent = Sent(0.0, window.answers, has_begun)
    for _ in range(open_requests):
        window.note_answer(sent, took_s, is_full=True)
    return window.size


@pytest.mark.parametrize("round_trip_s", [0.001, 3.0])
def test_window_follows_the_queueing_delay_and_not_the_distance(round_trip_s):
    window = FlowWindow(FlowKey("t", "Get"))
    tolerated_s = round_trip_s + LATER_DELAY_S
    assert size_after(window, 1_000, round_trip_s, has_begun=True) == 1_250
    assert size_after(window, 1_000, tolerated_s + 1, has_begun=False) == 1_500
    assert size_after(window, 1_000, 4 * tolerated_s, has_begun=True) == pytest.approx(250)
    assert size_after(window, 100, 4 * tolerated_s, has_begun=True) == MIN_SIZE


def test_window_widens_only_while_its_flow_is_stalled():
    window = FlowWindow(FlowKey("t", TRANSACTIONS))
    for _ in range(1_000):
        window.note_refusal()
    window.widen()
    size = size_after(window, MIN_SIZE, 0.001, has_begun=True)
    window.widen()
    assert window.size == size < 2 * MIN_SIZE
    for _ in range(10):
        window.widen()
    assert window.size == USUAL_SIZE
