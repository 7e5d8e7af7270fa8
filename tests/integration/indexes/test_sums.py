"""Sums and counts by group, from the SDK to RocksDB."""

import asyncio
import json
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from decimal import Decimal
from fractions import Fraction
from itertools import count
from random import Random
from types import SimpleNamespace

import flotta
import pytest
from flotta import AnyOf, Consistency, IndexField, InvalidArgumentError, NoIndexError, PreconditionFailedError
from flotta_cluster.error_info import ErrorReason
from flotta_cluster.indexes import totals
from flotta_gateway.core import totals as plans
from flotta_gateway.scans import scanner
from flotta_native import ScanReader
from flotta_storage.scans import chunks
from flotta_storage.scans.scan_requests import ShardScanner

from tests.harness.cluster.whole_cluster import running_in_thread

NUMBERS = count()


@dataclass
class Sale:
    customer: str | None
    tags: list[str]
    cents: int | None
    price: Decimal = Decimal(0)
    weight: float = 0.0


def draw_sales():
    random = Random(1)
    return {
        flotta.key(number, tag=f"shop{number % 5}"): Sale(
            random.choice(("ann", "ann#", "bob", None)),
            random.sample("abcd", random.randrange(4)),
            random.choice((None, random.randrange(-500, 500), random.randrange(-(10**26) + 1, 10**26))),
            Decimal(f"{random.randrange(-(10**40), 10**40)}E{random.randrange(-60, 20)}"),
        )
        for number in range(120)
    }


SALES = draw_sales()


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with running_in_thread(tmp_path_factory.mktemp("sums"), nodes=1, backup_dir=None) as (loop, whole):
        loop.run(whole.create(1, 1))
        yield f"127.0.0.1:{whole.gateway.port}"


@pytest.fixture(scope="module")
def client(address):
    with flotta.Client(address, timeout_ms=60_000) as client:
        yield client


@pytest.fixture(scope="module", params=[1, 4])
def table(client, request):
    table = client.table(client.create_table(f"of{request.param}", shards=request.param, tags=True).name, Sale)
    table.create_index("cents", ["customer", "cents", "price", "weight"])
    table.create_index("tags", ["tags", "customer", "cents"])
    table.create_index("shop", ["$tag", "cents"])
    table.put_many(SALES)
    return table


@pytest.fixture(params=["whole", "chunks"])
def chunking(request, monkeypatch):
    if request.param == "chunks":
        monkeypatch.setattr(scanner, "FIRST_ROWS", 3)
        monkeypatch.setattr(plans, "PAGE_BYTES_DEFAULT", 1)
        monkeypatch.setattr(plans, "SHARE_BYTES_MIN", 200)


def new_index(client, rows, *fields, shards=1, **options):
    table = client.table(client.create_table(f"table{next(NUMBERS)}", shards=shards).name)
    table.put_many({key: json.dumps(row) for key, row in rows.items()})
    return table, table.create_index("i", list(fields), **options)


def model(groups_of, number_of=lambda sale: sale.cents or 0, sales=SALES):
    sums = Counter()
    for key, sale in sales.items():
        for group in groups_of(key, sale):
            sums[group] += number_of(sale)
    return dict(sums)


def check_sums(source, sales=SALES):
    cents = source.index("cents")
    by_customer = model(lambda _, sale: [sale.customer], sales=sales)
    assert cents.sum("cents") == sum(by_customer.values())
    assert cents.sum("cents", "ann") == by_customer["ann"]
    assert cents.sum("cents", AnyOf(["bob", None])) == by_customer["bob"] + by_customer[None]
    assert cents.sum("cents", prefix="ann") == by_customer["ann"] + by_customer["ann#"]
    assert cents.sum("cents", "bob", start=0) == sum(
        max(s.cents or 0, 0) for s in sales.values() if s.customer == "bob"
    )
    grouped = cents.sum("cents", group_by="customer")
    assert grouped == by_customer and list(grouped) == [None, "ann", "ann#", "bob"]
    assert cents.count(group_by="customer") == Counter(sale.customer for sale in sales.values())
    assert Fraction(cents.sum("price")) == sum(Fraction(sale.price) for sale in sales.values())

    tags = source.index("tags")
    by_tag = model(lambda _, sale: sale.tags or [None], sales=sales)
    assert tags.sum("cents", group_by="tags") == by_tag
    assert tags.sum("cents", AnyOf(["a", "b"]), group_by="tags") == {tag: by_tag[tag] for tag in "ab"}
    once = model(lambda _, sale: [sale.customer] * bool({"a", "b"} & set(sale.tags)), sales=sales)
    assert tags.sum("cents", AnyOf(["a", "b"]), group_by="customer") == once

    by_shop = model(lambda key, _: [flotta.key(tag=flotta.split_key(key)[0])], sales=sales)
    assert source.index("shop").sum("cents", group_by="$tag") == by_shop
    assert source.index("shop").sum("cents", flotta.key(tag="shop1")) == by_shop[flotta.key(tag="shop1")]


def test_sums_equal_the_model(table, chunking):
    check_sums(table)


def test_snapshot_keeps_its_sums(table, chunking):
    later = flotta.key("later", tag="shop1")
    with table.snapshot() as view:
        table.put(later, Sale("ann", ["a"], 5))
        check_sums(view)
    table.delete(later)


def test_transaction_sums_its_own_writes(table):
    gone, *kept = SALES
    added = {flotta.key("new", tag="shop1"): Sale("bob", ["a", "b"], 5, Decimal("0.5"))}

    def write_and_check(t):
        check_sums(t)
        t.delete(gone)
        for key, sale in added.items():
            t.put(key, sale)
        check_sums(t, {key: SALES[key] for key in kept} | added)
        raise InterruptedError

    with pytest.raises(InterruptedError):
        table.transact(write_and_check)


def test_new_row_in_a_sum_is_a_conflict(client):
    table, _ = new_index(client, {"a": {"n": 1}}, IndexField("n", int), shards=2)
    seen = []

    def add_total(t):
        seen.append(t.index("i").sum("n"))
        if len(seen) == 1:
            in_thread(lambda: table.put("b", '{"n": 2}'))
        t.put("total", json.dumps({"total": seen[-1]}))

    table.transact(add_total)
    assert seen == [1, 3]
    with pytest.raises(InvalidArgumentError, match=r"t\.index\(\.\.\.\)\.sum"):
        table.transact(lambda _: table.index("i").sum("n"))


def in_thread(function):
    with ThreadPoolExecutor(1) as pool:
        pool.submit(function).result()


async def test_asyncio_client_and_weak_consistency(address, table, chunking):
    async with flotta.AsyncClient(address, timeout_ms=60_000) as client:
        index = client.table(table.name, Sale).index("cents")
        sums = await asyncio.gather(index.sum("cents"), index.sum("cents", consistency=Consistency.EVENTUAL))
    assert sums == [sum(sale.cents or 0 for sale in SALES.values())] * 2


def test_results_have_the_type_of_the_field(client):
    rows = {"a": {"n": 1.0, "d": "600.50"}, "b": {"n": 2, "d": 599.5}, "c": {}, "d": {"n": -1, "d": "-1E-4000"}}
    _, index = new_index(client, rows, IndexField("n", int), IndexField("d", Decimal))
    results = [index.sum("n"), index.sum("d", start=0), index.sum("n", 9), index.sum("d", 9), index.sum("d", AnyOf([]))]
    assert list(map(repr, results)) == ["2", "Decimal('1200')", "0", "Decimal('0')", "Decimal('0')"]
    assert Fraction(index.sum("d")) == 1200 - Fraction(1, 10**4000)
    assert (index.sum("d", None, group_by="n"), index.count(9, group_by="n")) == ({None: 0}, {})


def test_sum_skips_expired_rows_without_reading_any(table, monkeypatch):
    monkeypatch.setattr(
        chunks, "ScanReader", SimpleNamespace(of_keys=ScanReader.of_keys, of_blocks=ScanReader.of_blocks)
    )
    table.put(flotta.key("brief", tag="shop1"), Sale("eve", [], 7), ttl_ms=1)
    time.sleep(0.06)
    assert table.index("cents").sum("cents", "eve", group_by="customer") == {}


@pytest.mark.parametrize("shards", [1, 4])
def test_write_between_two_requests_is_seen_whole_or_not_at_all(client, monkeypatch, shards):
    """Each transfer moves a counted row beyond the rows that were counted."""
    table, index = new_index(client, {f"k{n}": {"n": n} for n in range(20)}, IndexField("n", int), shards=shards)
    monkeypatch.setattr(scanner, "FIRST_ROWS", 2)
    ask_again = scanner._PageWork._ask_again
    transfers = []

    def transfer(t):
        t.put("k0", json.dumps({"n": 1_000 * len(transfers)}))
        t.put("k19", json.dumps({"n": 19 - 1_000 * len(transfers)}))

    async def after_transfer(work, states, scans):
        transfers.append(scans)
        await asyncio.to_thread(table.transact, transfer)
        return await ask_again(work, states, scans)

    monkeypatch.setattr(scanner._PageWork, "_ask_again", after_transfer)
    assert index.sum("n") == sum(range(20))
    assert transfers


def test_index_that_skips_invalid_rows_skips_them_in_sums(client):
    rows = {"a": {"g": "x", "n": 1}, "b": {"g": "x", "n": 1.5}, "c": {"g": 7, "n": 4}, "d": []}
    table, _ = new_index(client, rows, IndexField("g", str), IndexField("n", int), strict=False)

    def read(source):
        return source.index("i").sum("n"), source.index("i").count("x", group_by="n")

    assert read(table) == table.transact(read) == (1, {1: 1})


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda t: t.index("cents").sum("total"), r"field is 'total', but index cents has the fields \(customer, "),
        (lambda t: t.index("cents").sum("cents", group_by="day"), "group_by is 'day', but"),
        (lambda t: t.index("cents").sum("weight"), "'weight' of index cents is of type float; an exact sum needs"),
        (lambda t: t.index("cents").sum("customer"), "'customer' of index cents is of type str"),
        (lambda t: t.index("tags").sum("tags", "a"), "'tags' of index tags is a list; an exact sum"),
        (lambda t: t.index("tags").sum("cents"), "'tags' of index tags is a list, so a row would count once for"),
        (lambda t: t.index("tags").sum("cents", start="a"), "'tags' of index tags is a list, so"),
        (lambda t: t.index("tags").count(group_by="customer"), "'tags' of index tags is a list, so"),
        (lambda t: t.index("cents").sum(""), "field is empty"),
        (lambda t: t.index("cents").sum(None), "field"),
        (lambda t: t.index("cents").sum("cents", group_by=""), "group_by is empty"),
        (lambda t: t.index("cents").sum("cents", group_by=["customer"]), "group_by"),
        (lambda t: t.index("cents").count(group_by="customer", limit=5), "limit cannot be combined with group_by"),
        (lambda t: t.index("cents").sum("cents", 5), "'customer' is of type int; it must be str"),
        (lambda t: t.index("shop").sum("cents", "shop1"), "could mean two tags"),
    ],
)
def test_bad_input_names_the_field(table, call, message):
    for run in (call, lambda table: table.transact(call)):
        with pytest.raises(InvalidArgumentError, match=message):
            run(table)


def test_missing_index(client):
    with pytest.raises(NoIndexError):
        client.index("missing").sum("n")


@pytest.mark.parametrize(("limit", "message"), [("GROUPS_MAX", "more than 3 groups"), ("GROUPS_BYTES_MAX", "3 bytes")])
def test_too_many_groups_are_refused(table, monkeypatch, limit, message):
    monkeypatch.setattr(totals, limit, 3)
    with pytest.raises(InvalidArgumentError, match=message) as caught:
        table.index("cents").count(group_by="customer")
    assert caught.value.reason == ErrorReason.TOO_MANY_ITEMS


def test_sum_is_refused_until_the_upgrade_is_finished(table, monkeypatch):
    monkeypatch.setattr(ShardScanner, "_knows_sums", lambda _: False)
    with pytest.raises(PreconditionFailedError, match="flotta upgrade finish"):
        table.index("cents").sum("cents")


def test_node_that_only_counts_gives_no_sum(table, monkeypatch):
    """Like one of the previous release, it does not see the fields of the request."""
    monkeypatch.setattr(plans.TotalsPlan, "pieces", lambda plan, _: [plan.piece(1)])
    with pytest.raises(PreconditionFailedError, match="flotta upgrade finish"):
        table.index("cents").sum("cents")
