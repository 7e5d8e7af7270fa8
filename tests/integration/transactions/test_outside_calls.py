"""A transaction's function reaches data only through `t`, unless it says otherwise."""

import asyncio
import itertools
from contextlib import suppress

import flotta
import pytest
from flotta import (
    Consistency,
    Delete,
    Get,
    IndexField,
    InvalidArgumentError,
    Put,
    UnavailableError,
    outside_transaction,
    primatomic,
)
from flotta._async.primitives import Background
from flotta._sync.transactions import snapshot_reads
from flotta.contrib._tables import SharedTable
from flotta.contrib.cachelib import FlottaCache
from flotta.primatomic_errors import InvalidArgument

from tests.harness.client.fake_gateway import FakeGateway
from tests.harness.cluster.whole_cluster import running_in_thread

NAMES = (f"table-{number}" for number in itertools.count())
WRITES = {
    "put": (lambda table: table.put("k", 2), "t.put"),
    "put_many": (lambda table: table.put_many({"k": 2}), "t.put"),
    "delete": (lambda table: table.delete("k"), "t.delete"),
    "delete_many": (lambda table: table.delete_many(iter(["k"])), "t.delete"),
    "delete_range": (lambda table: table.delete_range("k"), "t.delete"),
    "pop": (lambda table: table.pop("k"), "t.delete"),
    "batch": (lambda table: table.batch(iter([Put("k", 2), Delete("k")])), "t.put"),
    "increment": (lambda table: table.increment("k"), "t.increment"),
    "touch": (lambda table: table.touch("k", ttl_ms=60_000), "t.update"),
    "persist": (lambda table: table.persist("k"), "t.update"),
    "update": (lambda table: table.update("k", lambda old: old + 1), "t.update"),
    "rewrite": (lambda table: table.rewrite(lambda _: 2, "k"), "t.update"),
    "commit": (lambda table: table.conditional().increment("k").commit(), "t.put"),
    "transact": (lambda table: table.transact(lambda inner: inner.increment("k")), "the same t"),
    "session": (lambda table: table.session().put("k", 2), "t.put"),
}
READS = {
    "get": (lambda table: table.get("k"), "t.get"),
    "get_many": (lambda table: table.get_many(iter(["other", "k"])), "t.get_many"),
    "session get": (lambda table: table.session().get("k"), "t.get"),
    "batch of gets": (lambda table: table.batch([Get("k")]), "t.get_many"),
    "conditional get": (lambda table: table.conditional().get("k").commit(), "t.get"),
    "first": (lambda table: table.scan("k").first(), "t.scan"),
    "page": (lambda table: table.scan("k").page(5), "t.scan"),
    "count": (lambda table: table.count("k"), "t.scan"),
    "dry run": (lambda table: table.rewrite(lambda _: 2, "k", dry_run=True), "t.scan"),
}
CALLS = WRITES | READS | {"call": (lambda table: table.call("function", key="k"), "t.put")}


def refused(advice):
    return pytest.raises(InvalidArgumentError, match=rf"would not be part of the transaction.*{advice}")


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with running_in_thread(tmp_path_factory.mktemp("cluster"), nodes=1, backup_dir=None) as (loop, cluster):
        loop.run(cluster.create(1, 1))
        yield f"127.0.0.1:{cluster.gateway.port}"


@pytest.fixture(scope="module")
def client(address):
    with flotta.Client(address, timeout_ms=30_000) as client:
        yield client


@pytest.fixture
def table(client):
    table = client.table("default", int)
    table.put_many({"k": 1, "other": 1}, ttl_ms=3_600_000)
    return table


@pytest.fixture(scope="module")
def rooms(client):
    client.create_table("rooms", shards=3)
    rooms = client.table("rooms", dict)
    rooms.create_index("by_color", [IndexField("color", str)])
    rooms.put("1", {"color": "blue"})
    return rooms


@pytest.mark.parametrize("name", CALLS)
def test_call_is_refused_before_it_is_sent(table, name):
    call, replacement = CALLS[name]
    before = table.get_many(["k", "other"])
    with refused(replacement) as caught:
        table.transact(lambda t: (t.increment("other"), call(table)))
    assert caught.value.effect is flotta.Effect.NONE
    assert table.get_many(["k", "other"]) == before


@pytest.mark.parametrize("name", CALLS)
async def test_call_in_a_gathered_task_is_refused(address, table, name):
    call, replacement = CALLS[name]
    before = table.get("k")
    async with flotta.AsyncClient(address, timeout_ms=30_000) as client:
        rows = client.table("default", int)
        with refused(replacement):
            await rows.transact(lambda t: asyncio.gather(call(rows)))
    assert table.get("k") == before


@pytest.mark.parametrize("name", WRITES | READS)
def test_call_that_is_meant_is_done(table, name):
    def work(t):
        with outside_transaction():
            CALLS[name][0](table)

    before = table.get("k")
    table.transact(work)
    assert (table.get("k") != before) == (name in WRITES)


def test_caught_refusal_still_fails_the_transaction(table):
    def work(t):
        t.put("other", 2)
        with suppress(InvalidArgumentError):
            table.put("k", 2)

    for function in (work, lambda t: (work(t), t.commit())):
        with refused("t.put"):
            table.transact(function)
    assert [entry.value for entry in table.get_many(["k", "other"])] == [1, 1]


async def test_task_that_nothing_awaits_fails_the_transaction(address, table):
    tasks = []

    async def work(t):
        t.put("other", "2")
        tasks.append(asyncio.create_task(client.put("k", "2")))

    async with flotta.AsyncClient(address, timeout_ms=30_000) as client:
        with refused("t.put"):
            await client.transact(work)
        with refused("t.put"):
            await tasks[0]
    assert [entry.value for entry in table.get_many(["k", "other"])] == [1, 1]


async def test_tasks_that_are_outside_or_later_may_write(address, table):
    is_committed = asyncio.Event()

    async def put_later():
        await is_committed.wait()
        await client.put("later", "2")

    async def work(t):
        with outside_transaction():
            outside = asyncio.create_task(client.put("outside", "2"))
        await outside
        is_written = asyncio.Event()

        async def put_as_the_sdk():
            await client.put("background", "2")
            is_written.set()

        background = Background(put_as_the_sdk)
        async with asyncio.timeout(30):
            await is_written.wait()
        await background.stop()
        return asyncio.create_task(put_later())

    async with flotta.AsyncClient(address, timeout_ms=30_000) as client:
        later = await client.transact(work)
        is_committed.set()
        await later
    assert [entry.value for entry in table.get_many(["later", "outside", "background"])] == [2, 2, 2]


async def test_blocking_client_in_a_thread_is_refused(address, table):
    async with flotta.AsyncClient(address, timeout_ms=30_000) as client:
        with refused("t.put"):
            await client.transact(lambda t: asyncio.to_thread(table.put, "k", 2))
    assert table.get("k").value == 1


def test_advice_for_another_table_reaches_that_table(table, rooms):
    with refused(r"Use t\.get, .* write t\.table\(table\) in place of t"):
        table.transact(lambda t: rooms.get("1"))
    assert table.transact(lambda t: t.table(rooms).get("1")).value == {"color": "blue"}


def test_reverse_of_a_query_must_be_a_flag(rooms):
    with pytest.raises(InvalidArgumentError, match="reverse is of type str; it must be True or False"):
        rooms.transact(lambda t: t.index("by_color").scan(reverse="false"))


def test_other_clients_of_the_cluster_are_refused(address, table):
    with flotta.Client(address.replace("127.0.0.1", "localhost")) as other, refused("t.put"):
        table.transact(lambda t: other.put("k", "2"))
    with primatomic.Client(address) as other, pytest.raises(InvalidArgument, match=r"PutKey.*before or after"):
        table.transact(lambda t: other.put_key("namespace", "k", b"2"))


def alias_of(address):
    """Another name of the gateway, which a client cannot tell from that of another cluster."""
    return f"ipv4:{address}"


@pytest.mark.parametrize(
    "call",
    [
        lambda table: table.put("k", 2),
        lambda table: table.get("k"),
        lambda table: table.scan().first(),
        lambda table: table.index("any").count(),
    ],
)
def test_client_without_a_common_address_is_refused(address, table, call):
    with flotta.Client(alias_of(address), timeout_ms=30_000) as other, refused("Use t"):
        table.transact(lambda t: call(other.table(table.name, int)))
    assert table.get("k").value == 1


async def test_both_kinds_of_client_compare_their_clusters(address, table):
    async with (
        flotta.AsyncClient(alias_of(address), timeout_ms=30_000) as client,
        flotta.AsyncClient(address, timeout_ms=30_000) as other,
    ):
        with refused("t.put"):
            await client.transact(lambda t: other.table(table.name, int).put("k", 2))
        with refused("t.put"):
            await client.transact(lambda t: asyncio.to_thread(table.put, "k", 2))
    assert table.get("k").value == 1


def test_another_cluster_is_reached_but_does_not_hide_the_outer_transaction(table, tmp_path):
    with running_in_thread(tmp_path, nodes=1, backup_dir=None) as (loop, cluster):
        loop.run(cluster.create(1, 1))
        with flotta.Client(f"127.0.0.1:{cluster.gateway.port}", timeout_ms=30_000) as other:
            table.transact(lambda t: t.put("k", other.increment("n", 5)))
            with refused("t.put"):
                table.transact(lambda t: other.transact(lambda inner: table.put("k", 6)))
    assert table.get("k").value == 5


async def test_gateway_that_names_no_cluster_counts_as_another(address):
    gateway = await FakeGateway().start()
    try:
        async with (
            flotta.AsyncClient(address, timeout_ms=30_000) as client,
            flotta.AsyncClient(gateway.address) as other,
        ):
            assert await client.transact(lambda t: other.get("k")) is None
    finally:
        await gateway.kill()


def test_scan_counts_where_it_is_iterated(table):
    scan = table.scan("k")
    with refused("t.scan"):
        table.transact(lambda t: list(scan))
    for entry in table.transact(lambda t: table.scan("k")):
        table.transact(lambda t, key=entry.key: t.increment(key))
    assert table.get("k").value == 2


@pytest.mark.parametrize(
    ("query", "replacement"),
    [
        (lambda index: index.get("blue").key, "get"),
        (lambda index: index.count("blue"), "count"),
        (lambda index: index.scan("blue").first().key, "scan"),
        (lambda index: len(index.scan("blue").page(5).entries), "scan"),
    ],
)
def test_query_is_refused_except_in_a_snapshot(rooms, query, replacement):
    index = rooms.index("by_color")
    with refused(rf"t\.index\(\.\.\.\)\.{replacement}"):
        rooms.transact(lambda t: query(index))
    with rooms.snapshot() as view:
        assert rooms.transact(lambda t: query(view.index("by_color"))) == query(index)


@pytest.mark.parametrize("read", [lambda t: t.get("k"), lambda t: t.scan("k")])
def test_key_that_the_transaction_has_read_may_be_read_again(client, table, rooms, read):
    def read_again(t):
        read(t)
        return [table.get("k"), *table.get_many(["k"]), *client.get_all((table, "k"))]

    assert table.transact(read_again) == [table.get("k")] * 3
    for unvalidated in (
        lambda t: table.get_many(["k", "other"]),
        lambda t: client.get_all((table, "k"), (rooms, "k")),
        lambda t: table.get("k", consistency=Consistency.EVENTUAL),
        lambda t: (t.put("k", 2), table.get("k")),
    ):
        with refused("t.get"):
            table.transact(lambda t, unvalidated=unvalidated: (read(t), unvalidated(t)))


def test_second_read_of_a_key_is_validated_in_a_run_on_a_snapshot(table, monkeypatch):
    monkeypatch.setattr(snapshot_reads, "QUICK_RUN_S", 0)
    runs = itertools.count()

    def read_twice(t):
        first = t.get("k").value
        if next(runs) < 6:
            with outside_transaction():
                table.increment("k")
        return first, table.get("k").value

    assert table.transact(read_twice) == (7, 7)


def test_function_of_update_is_a_transactions_function_but_not_that_of_rewrite(table):
    with refused("t.get"):
        table.update("k", lambda old: old + table.get("other").value)
    table.rewrite(lambda _: table.get("other").value + 1, "k")
    assert table.get("k").value == 2


def test_queue_calls_are_refused(client):
    queue = client.queue(next(NAMES))
    queue.put(b"job")
    with queue.consume() as consumer:
        (job,) = consumer.take()
        for call, advice in (
            (lambda t: queue.put(b""), "t.enqueue"),
            (lambda t: queue.put_many([b""]), "t.enqueue"),
            (lambda t: job.ack(), "t.ack"),
            (lambda t: job.__enter__(), "t.ack"),
            (lambda t: consumer.ack([job]), "t.ack"),
            (lambda t: job.retry(), "before or after"),
            (lambda t: consumer.bury([job]), "before or after"),
            (lambda t: consumer.take(timeout_ms=0), "before or after"),
            (lambda t: queue.purge(), "before or after"),
            (lambda t: queue.stats(), "before or after"),
            (lambda t: list(queue.scan()), "before or after"),
        ):
            with refused(advice):
                client.transact(call)
        assert job.is_held
        client.transact(lambda t: t.ack(job))
    assert queue.stats().ready == 0


def test_snapshots_copies_locks_adapters_and_later_calls_are_allowed(address, client, table):
    cache = FlottaCache(f"flotta://{address}/{next(NAMES)}")

    def work(t):
        with table.snapshot() as view, table.live("k") as copy:
            assert view.get("k").value == view.scan("k").first().value == view.count("k") == copy[b"k"] == 1
        with client.lock("name"):
            assert cache.set("k", 1) and cache.inc("n") == 1 and cache.delete("k")
        assert client.ping() and client.tables()
        t.put("k", 2)
        assert t.commit()
        table.put("other", table.get("k").value)

    table.transact(work)
    assert [entry.value for entry in table.get_many(["k", "other"])] == [2, 2]


async def test_asynchronous_adapter_is_allowed(address):
    shared = SharedTable(f"flotta://{address}/{next(NAMES)}", 30_000)

    async def work(t):
        return await shared.arun(lambda table: table.increment("n"))

    async with flotta.AsyncClient(address, timeout_ms=30_000) as client, shared.async_client:
        assert await client.transact(work) == 1


def test_inner_transaction_that_is_meant_has_the_same_rule(table):
    def outer(t):
        with outside_transaction():
            table.transact(lambda inner: table.put("k", 2))

    with refused("t.put"):
        table.transact(outer)


def test_error_mentions_a_write_that_has_no_counterpart(client):
    queue = client.queue(next(NAMES))
    job_id = queue.put(b"job")

    def fail(t):
        with outside_transaction():
            assert queue.cancel(job_id)
        raise UnavailableError("nothing was done")

    with pytest.raises(UnavailableError, match=r"^the transaction wrote nothing; any writes"):
        client.transact(fail)


@pytest.mark.parametrize("has_written", [False, True])
def test_error_does_not_deny_the_writes(table, has_written):
    def fail(t):
        if has_written:
            with outside_transaction():
                table.increment("k")
        raise UnavailableError("nothing was done: too late")

    with pytest.raises(UnavailableError) as caught:
        table.transact(fail)
    assert caught.value.effect is (flotta.Effect.PARTIAL if has_written else flotta.Effect.NONE)
    assert ("nothing was done" in str(caught.value)) != has_written
    assert ("outside of the transaction remain" in str(caught.value)) == has_written


def test_error_of_the_programs_own_class_is_unchanged(table):
    class OutOfStockError(flotta.FlottaError):
        pass

    def fail(t):
        with outside_transaction():
            table.increment("k")
        raise OutOfStockError("pear")

    with pytest.raises(OutOfStockError, match=r"^pear$"):
        table.transact(fail)
