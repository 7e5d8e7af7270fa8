"""A table with a type leaves the rows of its queues out of scans, watches and live copies."""

import uuid
from dataclasses import dataclass

import pytest
from flotta import Client, outside_transaction
from flotta._sync.scans import Pager

from tests.harness.cluster.dev_process import dev
from tests.harness.waiting import wait_until

JOBS = 150
BEFORE = [b"!a0", b"!a1", b"!q"]  # these keys sort before those of queues
AFTER = [b"!q|", *(b"order:%03d" % number for number in range(130))]


@dataclass
class Order:
    number: int


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    with dev(tmp_path_factory.mktemp("dev") / "data", "--shards", "1") as run:
        run.announced()
        with Client(run.endpoints()["gateway"], timeout_ms=60_000) as client:
            yield client


def new_table(client, keys, *, shards=1, jobs=JOBS):
    """A table of orders, and a queue in it."""
    name = uuid.uuid4().hex
    client.create_table(name, shards=shards, tags=True)
    orders = client.table(name, Order)
    orders.put_many({key: Order(number) for number, key in enumerate(keys)})
    queue = client.queue("mail", str, table=name)
    queue.put_many(["hello"] * jobs)
    return orders, queue


@pytest.fixture(scope="module", params=[(AFTER, 1), (BEFORE + AFTER, 2)], ids=["one side", "both sides"])
def filled(client, request):
    keys, shards = request.param
    orders, _ = new_table(client, keys, shards=shards)
    return orders, keys


def keys_of(entries):
    return [entry.key for entry in entries]


@pytest.mark.parametrize("reverse", [False, True])
def test_scans_with_any_limit_and_offset(filled, reverse):
    orders, keys = filled
    expected = sorted(keys, reverse=reverse)
    assert keys_of(orders.scan(reverse=reverse, keys_only=True)) == expected
    with orders.snapshot() as view:
        for offset in (0, 2, 3, 4, 101, 130, 131, 132, 134, 500):
            for limit in (None, 1, 5):
                options = {"reverse": reverse, "offset": offset, "limit": limit}
                wanted = expected[offset:][:limit]
                assert keys_of(orders.scan(**options)) == wanted, options
                assert keys_of(view.scan(**options)) == wanted, options
                assert keys_of(orders.transact(lambda t, options=options: t.scan(**options))) == wanted, options


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("size", [2, 50])
def test_tokens_and_cursors_lead_past_the_jobs(filled, reverse, size):
    orders, keys = filled
    expected = sorted(keys, reverse=reverse)
    page = next(orders.scan(reverse=reverse, page_size=size).pages())
    by_token = keys_of(page.entries)
    while page.token:
        page = next(orders.scan(reverse=reverse, page_size=size, token=page.token).pages())
        by_token += keys_of(page.entries)
    assert by_token == expected

    scan = orders.scan(reverse=reverse)
    pages = [scan.page(size)]
    while pages[-1].next:
        pages.append(scan.page(size, after=pages[-1].next))
    assert [keys_of(page.entries) for page in pages] == [expected[at : at + size] for at in range(0, len(keys), size)]
    assert scan.page(size, before=pages[-1].previous).entries == pages[-2].entries


def test_backlog_costs_one_request(client, monkeypatch):
    orders, _ = new_table(client, [b"order:0"])
    requests = []
    ask = Pager.ask
    monkeypatch.setattr(Pager, "ask", lambda *arguments: requests.append(arguments) or ask(*arguments))
    assert orders.scan().first().value == Order(0)
    assert len(requests) == 2


def test_jobs_do_not_conflict_with_a_transaction_that_scans(client):
    orders, queue = new_table(client, [b"!a", b"order:0"], jobs=1)
    runs = []

    def count_orders(t):
        t.enqueue(queue, "own")
        runs.append(keys_of(t.scan()))
        with outside_transaction():
            queue.put("other")
            if len(runs) <= 2:
                orders.put([b"!b", b"order:1"][len(runs) - 1], Order(1))

    orders.transact(count_orders)
    assert runs == [[b"!a", b"order:0"], [b"!a", b"!b", b"order:0"], [b"!a", b"!b", b"order:0", b"order:1"]]


def test_watches_and_live_copies(client):
    orders, queue = new_table(client, [b"order:0"])
    announced = []

    def place_order(t):
        t.enqueue(queue, "placed")
        t.put("order:1", Order(1))

    with orders.watch(present=True) as watch, orders.live() as live:
        live.on_change(announced.append)
        present = {}
        while not watch.has_all_rows:
            watch.next().update(present)
        assert present == live.copy() == {b"order:0": Order(0)}

        queue.put("alone")
        orders.transact(place_order)
        change = watch.next()
        assert change.rows == [(b"order:1", Order(1))]
        assert change.entries[0].version == orders.get("order:1").version
        wait_until(lambda: change in announced)
        assert [change for change in announced if change.revision] == [change]
        assert live.copy() == {b"order:0": Order(0), b"order:1": Order(1)}


def test_only_typed_tables_with_tags_leave_rows_out(client):
    orders, _ = new_table(client, [b"order:0"], jobs=1)
    assert len(list(client.table(orders.name).scan())) == orders.count(everything=True) == 3
    assert len(list(orders.scan("!q{", keys_only=True))) == 2

    client.create_table("plain")
    plain = client.table("plain", Order)
    plain.put("!q{mail}", Order(0))
    assert keys_of(plain.scan()) == keys_of(plain.transact(lambda t: t.scan())) == [b"!q{mail}"]
    with plain.live() as live:
        assert list(live) == [b"!q{mail}"]
