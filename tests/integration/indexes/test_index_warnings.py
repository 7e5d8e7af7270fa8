"""The SDK's side of indexes: field options, and how a program learns of rows that a query can miss."""

import asyncio
import warnings
from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from typing import Annotated
from unittest import mock

import flotta
import pydantic
import pytest
from flotta import IndexField, IndexWarning, InvalidArgumentError
from flotta._sync.indexes import index_audits, index_calls, indexes

from tests.harness.cluster.whole_cluster import running_in_thread

NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)
NAIVE_NOON = NOON.replace(tzinfo=None)


@dataclass
class Order:
    customer: str
    placed: datetime = NOON


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with running_in_thread(tmp_path_factory.mktemp("indexes"), nodes=1, backup_dir=None) as (loop, whole):
        loop.run(whole.create(1, 1))
        yield f"127.0.0.1:{whole.gateway.port}"


@pytest.fixture
def client(address, monkeypatch):
    monkeypatch.setattr(index_audits, "LOOKUP_S", 20)  # for a loaded machine
    with flotta.Client(address, timeout_ms=40_000) as made:
        yield made


@pytest.fixture
def name(client, request):
    return client.create_table(request.node.name, shards=2, tags=True).name


@pytest.fixture
def recent(client, name):
    """An index with two invalid rows, which another handle has written."""
    client.table(name, Order).create_index("recent", ["customer", "placed"])
    orders = client.table(name, Order)
    orders.put_many({"1": Order("ann"), "2": Order("ann", NAIVE_NOON), "3": Order("bob", NAIVE_NOON)})
    return orders.index("recent")


def keys(entries):
    return "".join(entry.key.decode() for entry in entries)


def test_lists_decimals_naive_times_and_prefixes(client, name):
    @dataclass
    class Product:
        title: str
        price: Decimal
        tags: set[str]
        made: pydantic.NaiveDatetime = NAIVE_NOON

    products = client.table(name, Product)
    products.put("a", Product("Pot", Decimal("120.00"), {"red", "round"}))
    products.put("b", Product("POTATO", Decimal("9.99"), {"red"}))
    products.put("c", Product("saw", Decimal(1), set()))
    tagged = products.create_index("tagged", ["tags", "price"])
    titles = products.create_index("made", ["made", IndexField("title", ignore_case=True)])
    assert keys(tagged.scan("red")) == "ba"
    assert keys(tagged.scan(prefix="r")) == "baa"
    assert keys(tagged.scan(None)) == "c"
    assert tagged.get("red", 120).key == b"a"
    assert keys(titles.scan(NAIVE_NOON, prefix="pOt")) == "ab"
    assert titles.count(NAIVE_NOON, start="") == 3
    assert [info.name for info in products.indexes()] == ["made", "tagged"]
    assert tagged.info().fields[0] == IndexField("tags", "str", is_list=True)


def test_every_query_warns_at_the_callers_line_after_one_lookup(client, name, recent):
    queries = (
        lambda: recent.count("ann") == 2,
        lambda: keys(recent.scan("ann")) == "21",
        lambda: client.table(name).index("recent").get("ann", NOON).key == b"1",
    )
    with mock.patch.object(index_audits, "send_query", wraps=index_calls.send_query) as lookups:
        for query in queries:
            with pytest.warns(IndexWarning, match="has 2 invalid rows, such as b'2'") as caught:
                assert query()
            assert {warning.filename for warning in caught} == {__file__}
            assert (caught[0].message.index, caught[0].message.invalid_rows) == ("recent", 2)
        with warnings.catch_warnings(action="error"), pytest.raises(IndexWarning):
            recent.count()
    assert lookups.call_count == 3  # the sample, an invalid row and their count


def test_default_filter_shows_a_warning_once_for_each_line(recent):
    with warnings.catch_warnings(record=True, action="default") as caught:
        for _ in range(3):
            recent.count()
        recent.count()
    assert len(caught) == 2


def test_async_query_warns_at_the_callers_line(address, name, recent):
    async def query():
        async with flotta.AsyncClient(address, timeout_ms=20_000) as client:
            return [entry.key async for entry in client.table(name).index("recent").scan("bob")]

    with pytest.warns(IndexWarning) as caught:
        assert asyncio.run(query()) == [b"3"]
    assert caught[0].filename == __file__


def test_concurrent_first_queries_all_warn(address, name, recent):
    async def query():
        async with flotta.AsyncClient(address, timeout_ms=20_000) as client:
            index = client.table(name).index("recent")
            return await asyncio.gather(*(index.count("ann") for _ in range(4)), return_exceptions=True)

    with warnings.catch_warnings(action="error", category=IndexWarning):
        assert [type(result) for result in asyncio.run(query())] == [IndexWarning] * 4


def test_snapshot_reports_its_own_invalid_rows(client, name, recent):
    table = client.table(name)
    with table.snapshot() as view:
        table.delete("2")
        table.delete("3")
        assert recent.count() == 1
        with pytest.warns(IndexWarning, match="has 2 invalid rows"):
            assert view.index("recent").count() == 3


def test_failed_lookup_does_not_fail_the_query(recent):
    with mock.patch.object(index_audits, "send_query", side_effect=flotta.UnavailableError("down")) as lookups:
        for _ in range(2):
            with pytest.warns(IndexWarning, match="may have invalid rows"):
                assert recent.count("ann") == 2
    assert lookups.call_count == 2  # the sample and the invalid rows


def test_healthy_index_needs_no_lookup_after_its_sample(client, name):
    orders = client.table(name, Order)
    index = orders.create_index("recent", ["customer", "placed"])
    orders.put("1", Order("ann"))
    index.count()
    with mock.patch.object(index_audits, "send_query") as lookups:
        assert index.count("ann") == 1
    lookups.assert_not_called()


def test_strict_index_refuses_rows_and_fails_its_build(client, name, recent):
    orders = client.table(name, Order)
    with pytest.raises(InvalidArgumentError, match="repair them"):
        orders.create_index("strict", ["placed"], strict=True)
    orders.delete("2")
    orders.delete("3")
    assert orders.create_index("strict", ["placed"], strict=True).info().strict
    with pytest.raises(InvalidArgumentError, match="strict"):
        client.table(name, Order).put("2", Order("ann", NAIVE_NOON))


def test_older_gateway_cannot_create_a_strict_index(client, name):
    unknown = index_calls._CREATE_EXTENDED._replace(path="/flotta.indexes.v1.Indexes/Unknown")
    with (
        mock.patch.object(index_calls, "_CREATE_EXTENDED", unknown),
        pytest.raises(InvalidArgumentError, match=r"does not support strict indexes.*upgrade it"),
    ):
        client.table(name, Order).create_index("strict", ["placed"], strict=True)


@dataclass
class User:
    plan: str | None = "free"


def test_changed_default_raises_unless_the_client_has_chosen_it(client, name, monkeypatch):
    fields = [IndexField("plan", str, "trial")]
    client.table(name).put("old", "{}")
    client.table(name).create_index("plan", fields)
    index = client.table(name, User).index("plan")
    message = "under 'trial', but User reads them as 'free'"
    for query in (index.count, lambda: list(index.scan("free")), lambda: index.get("trial")):
        with pytest.raises(InvalidArgumentError, match=message):
            query()

    def send_to_older_gateway(*arguments):
        page = index_calls.send_query(*arguments)
        page.columns.ClearField("index_definition")
        return page

    monkeypatch.setattr(index_audits, "FOREIGN_LOOKUP_S", 20)
    with mock.patch.object(indexes, "send_query", send_to_older_gateway), pytest.raises(InvalidArgumentError):
        index.count()
    client.table(name, User).create_index("plan", fields, exist_ok=True)
    assert index.count("trial") == 1


def test_validators_and_factories_that_change_a_row_are_reported(client, name):
    class Lowered(pydantic.BaseModel):
        email: Annotated[str, pydantic.AfterValidator(str.lower)]

    @dataclass
    class Planned:
        plan: str = field(default_factory=lambda: "free")

    client.table(name).put("old", '{"email": "Ann"}')
    for kind, path, value in ((Lowered, "email", "ann"), (Planned, "plan", "free")):
        with pytest.warns(IndexWarning, match=f"another value for '{path}'.*b'old'"):
            index = client.table(name, kind).create_index(path, [path])
        with pytest.warns(IndexWarning, match="b'old'"):
            assert index.get(value) is None


def test_get_never_returns_a_row_for_none(client, name):
    users = client.table(name, User)
    index = users.create_index("plan", ["plan"])
    assert index.get(None) is None
    users.put("1", User(None))
    with pytest.raises(InvalidArgumentError, match="use scan"):
        index.get(None)
    assert keys(index.scan(None)) == "1"
