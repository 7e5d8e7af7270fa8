"""A query is complete, or raises: strict indexes, those of earlier releases, and those that skip invalid rows."""

from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from typing import Annotated
from unittest import mock

import flotta
import pydantic
import pytest
from flotta import AnyOf, IndexField, InvalidArgumentError
from flotta._core.indexes.index_fields import WantedIndex
from flotta._sync.indexes import index_calls, page_checks
from flotta_cluster.features import Feature
from flotta_cluster.indexes.definitions import satisfies
from flotta_proto.flotta.indexes_pb2 import ListIndexesRequest

from tests.harness.client.built_command_line import run_main
from tests.harness.cluster.whole_cluster import running_in_thread

NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)
NAIVE_NOON = NOON.replace(tzinfo=None)
FIELDS = ["customer", "placed"]
MISSED = r"could miss rows: row b'2' does not fit the index \(field 'placed' must have a time zone\).*strict=False"


@dataclass
class Order:
    customer: str
    placed: datetime = NOON


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with running_in_thread(tmp_path_factory.mktemp("indexes"), nodes=1, backup_dir=None) as (loop, whole):
        loop.run(whole.create(1, 1))
        yield whole


@pytest.fixture
def client(cluster):
    with flotta.Client(f"127.0.0.1:{cluster.gateway.port}", timeout_ms=40_000) as made:
        yield made


@pytest.fixture
def other(cluster):
    """Knows only what the cluster has stored."""
    with flotta.Client(f"127.0.0.1:{cluster.gateway.port}", timeout_ms=40_000) as made:
        yield made


@pytest.fixture
def name(client, request):
    return client.create_table(request.node.name[:60].replace("[", "-").rstrip("]"), shards=2, tags=True).name


def create_as_before(table, name, fields):
    """Sends what the SDK of 0.10.0 sends by default."""
    definition = WantedIndex(name, fields, False, False, table._calls.values).definition()
    definition.skips_invalid = False
    index_calls.send_create(table._calls, definition, table._calls.attempts(None))
    table.index(name).wait()
    return table.index(name)


@pytest.fixture
def orders(client, name):
    """Has a stored index, and an invalid row for Ann."""
    orders = client.table(name, Order)
    create_as_before(orders, "recent", FIELDS)
    orders.put_many({"1": Order("ann"), "2": Order("ann", NAIVE_NOON), "3": Order("bob")})
    return orders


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


def test_new_index_refuses_invalid_rows_from_every_client(client, other, name):
    index = client.table(name, Order).create_index("recent", FIELDS)
    for order in (Order("ann", NAIVE_NOON), Order("x" * 600)):
        with pytest.raises(InvalidArgumentError, match="does not fit index 'recent'"):
            other.table(name, Order).put("1", order)
    other.table(name, Order).put("1", Order("ann"))
    with mock.patch.object(index_calls, "send_query") as lookups:
        assert index.count("ann", start=NOON) == 1
    lookups.assert_not_called()
    with pytest.raises(flotta.AlreadyExistsError):
        client.table(name, Order).create_index("recent", FIELDS, strict=False, exist_ok=True)
    with pytest.raises(InvalidArgumentError, match="a unique index cannot skip rows"):
        client.table(name, Order).create_index("unique", ["$tag"], unique=True, strict=False)


def test_build_fails_at_an_invalid_row_unless_such_rows_are_skipped(orders, other, name):
    with pytest.raises(InvalidArgumentError, match=r"b'2'.*repair them.*strict=False"):
        orders.create_index("placed", ["placed"])
    orders.create_index("placed", ["placed"], strict=False)
    index = other.table(name, Order).create_index("placed", ["placed"], exist_ok=True)
    assert keys(index.scan()) == "13"
    assert (index.info().strict, index.info().skips_invalid) == (False, True)


@pytest.mark.parametrize("reader", ["table", "snapshot", "transaction"])
def test_stored_index_raises_if_a_query_could_miss_a_row(orders, reader):
    def read(query):
        if reader == "transaction":
            return orders.transact(lambda t: query(t.index("recent")))
        if reader == "table":
            return query(orders.index("recent"))
        with orders.snapshot() as view:
            return query(view.index("recent"))

    assert read(lambda index: keys(index.scan("bob", start=NOON))) == "3"
    assert read(lambda index: (index.count("ann"), index.count(), keys(index.scan("ann")))) == (2, 3, "21")
    for query in (
        lambda index: index.count("ann", start=NOON),
        lambda index: index.get(AnyOf(["ann", "eve"]), NOON),
        lambda index: list(index.scan("ann", reverse=True, limit=1)),
    ):
        with pytest.raises(InvalidArgumentError, match=MISSED):
            read(query)


def test_snapshot_checks_its_own_invalid_rows(orders):
    with orders.snapshot() as view:
        orders.delete("2")
        assert orders.index("recent").count("ann", start=NOON) == 1
        with pytest.raises(InvalidArgumentError, match=MISSED):
            view.index("recent").count("ann", start=NOON)


def test_transaction_writes_no_row_that_its_query_could_miss(orders):
    def put(t):
        t.put("4", Order("bob", NAIVE_NOON))

    def query(t):
        return t.index("recent").count("bob", start=NOON)

    for book in (lambda t: put(t) or query(t), lambda t: query(t) and put(t)):
        with pytest.raises(InvalidArgumentError, match="row b'4' does not fit"):
            orders.transact(book)
    assert orders.get("4") is None


def test_row_that_is_repaired_during_the_query_is_found(orders):
    def repair_and_read(*arguments):
        orders.put("2", Order("ann"))
        return index_calls.read_rows(*arguments)

    with mock.patch.object(page_checks, "read_rows", repair_and_read):
        assert orders.index("recent").count("ann", start=NOON) == 2


def test_query_raises_if_it_cannot_rule_out_all_invalid_rows(orders, monkeypatch):
    orders.put_many({key: Order("ann", NAIVE_NOON) for key in "456"})
    monkeypatch.setattr(page_checks, "INVALID_ROWS_MAX", 2)
    with pytest.raises(InvalidArgumentError, match="too many to check"):
        orders.index("recent").count("bob")
    with (
        mock.patch.object(page_checks, "read_rows", side_effect=flotta.UnavailableError("down")),
        pytest.raises(flotta.UnavailableError),
    ):
        orders.index("recent").count("bob")


def test_stored_index_becomes_strict_in_place_once_its_rows_fit(orders, other, name):
    assert not orders.create_index("recent", FIELDS, exist_ok=True).info().strict
    with pytest.raises(InvalidArgumentError, match="cannot become strict, because row b'2'"):
        orders.create_index("recent", FIELDS, strict=True, exist_ok=True)
    orders.put("2", Order("ann"))
    token = next(orders.index("recent").scan(page_size=1).pages()).token
    index = orders.create_index("recent", FIELDS, exist_ok=True, wait=False)
    for key in "4567":
        with pytest.raises(InvalidArgumentError, match="does not fit index 'recent'"):
            other.table(name, Order).put(key, Order("ann", NAIVE_NOON))
    assert keys(index.scan(token=token)) == "23"


def test_earlier_sdk_still_finds_its_definition_in_an_index_that_has_become_strict(orders):
    """That SDK lists the indexes, and raises unless `satisfies` holds."""
    orders.delete("2")
    assert orders.create_index("recent", FIELDS, exist_ok=True).info().strict
    calls = orders._calls
    request = ListIndexesRequest(table=calls.table)
    (status,) = calls.cluster.exchange(index_calls._METHODS["List"], request, calls.attempts(None)).indexes
    assert satisfies(status.index, WantedIndex("recent", FIELDS, False, False, calls.values).definition())
    with pytest.raises(flotta.AlreadyExistsError):
        orders.create_index("recent", FIELDS, strict=False, exist_ok=True)


def test_choice_to_skip_rows_reaches_other_clients_and_survives_an_earlier_sdk(orders, other, name):
    orders.create_index("recent", FIELDS, strict=False, exist_ok=True)
    create_as_before(orders, "recent", FIELDS)
    assert other.table(name, Order).index("recent").count("ann", start=NOON) == 1
    orders.delete("2")
    assert not other.table(name, Order).create_index("recent", FIELDS, exist_ok=True).info().strict
    assert orders.create_index("recent", FIELDS, strict=True, exist_ok=True).info().strict


def test_during_an_upgrade_only_the_declaring_client_skips_rows(cluster, orders, other, name):
    with mock.patch.object(cluster.leader.member, "level", lambda: Feature.DECLARED_INDEXES.level - 1):
        for index in ("recent", "new"):
            assert orders.create_index(index, FIELDS, strict=False, exist_ok=True).count("ann", start=NOON) == 1
            with pytest.raises(InvalidArgumentError, match=MISSED):
                other.table(name).index(index).count("ann", start=NOON)
        orders.delete("2")
        assert not other.table(name, Order).create_index("recent", FIELDS, exist_ok=True).info().strict
        with pytest.raises(flotta.PreconditionFailedError, match="strictness of an index"):
            orders.create_index("recent", FIELDS, strict=True, exist_ok=True)


def test_commands_follow_the_same_rules(cluster, orders, name):
    def run(*words):
        return run_main(["index", *words, "--table", name], {"FLOTTA_GATEWAY": f"127.0.0.1:{cluster.gateway.port}"})

    scan = ("scan", "recent", "ann", "--start", NOON.isoformat(), "--keys-only")
    code, output, errors = run(*scan)
    assert code and not output and b"could miss rows" in errors
    assert not run("create", "recent", "customer:str", f"placed:datetime={NOON.isoformat()}", "--no-strict")[0]
    assert run(*scan)[1:] == (b"1\n", b"")
    assert not run("create", "customer", "customer:str")[0]
    assert [(info.strict, info.skips_invalid) for info in orders.indexes()] == [(True, False), (False, True)]


@dataclass
class User:
    plan: str | None = "free"


def test_changed_default_raises_unless_the_client_has_chosen_it(client, name):
    fields = [IndexField("plan", str, "trial")]
    client.table(name).put("old", "{}")
    client.table(name).create_index("plan", fields)
    index = client.table(name, User).index("plan")
    message = "under 'trial', but User reads them as 'free'"
    for query in (index.count, lambda: list(index.scan("free")), lambda: index.get("trial")):
        with pytest.raises(InvalidArgumentError, match=message):
            query()
    client.table(name, User).create_index("plan", fields, exist_ok=True)
    assert index.count("trial") == 1


class Lowered(pydantic.BaseModel):
    email: Annotated[str, pydantic.AfterValidator(str.lower)]


@dataclass
class Planned:
    plan: str = field(default_factory=lambda: "free")


@pytest.mark.parametrize(("kind", "path", "value"), [(Lowered, "email", "ann"), (Planned, "plan", "free")])
def test_class_that_changes_a_row_is_refused_until_a_rewrite(client, name, kind, path, value):
    client.table(name).put("old", '{"email": "Ann"}')
    table = client.table(name, kind)
    refusal = f"another value for '{path}' than row b'old'.*rewrite"
    with pytest.raises(InvalidArgumentError, match=refusal):
        table.create_index(path, [IndexField(path, str)])
    assert not table.indexes()
    client.table(name).create_index(path, [IndexField(path, str)])
    for call in (lambda: table.create_index(path, [path], exist_ok=True), lambda: list(table.index(path).scan())):
        with pytest.raises(InvalidArgumentError, match=refusal):
            call()
    table.rewrite(lambda row: row)
    assert table.create_index(path, [path], exist_ok=True).get(value).key == b"old"


def test_number_that_is_indexed_as_text_serves_only_equality(client, name):
    @dataclass
    class Priced:
        price: Decimal

    fields = [IndexField("price", str)]
    products = client.table(name, Priced)
    products.put_many({"a": Priced(Decimal(9)), "b": Priced(Decimal(10))})
    with pytest.raises(InvalidArgumentError, match="compares 'price' as text"):
        products.create_index("price", fields)
    client.table(name).create_index("price", fields)
    index = products.create_index("price", fields, exist_ok=True)
    assert (index.get("9").key, index.count()) == (b"a", 2)
    for query in (lambda: list(index.scan()), lambda: index.count(start="9")):
        with pytest.raises(InvalidArgumentError, match="compares 'price' as text"):
            query()


def test_get_never_returns_a_row_for_none(client, name):
    users = client.table(name, User)
    index = users.create_index("plan", ["plan"])
    assert index.get(None) is None
    users.put("1", User(None))
    with pytest.raises(InvalidArgumentError, match="use scan"):
        index.get(None)
    assert keys(index.scan(None)) == "1"


def test_stored_index_raises_if_a_group_could_miss_a_row(orders):
    for read in (lambda query: query(orders), orders.transact):
        assert read(lambda source: source.index("recent").count("bob", group_by="placed")) == {NOON: 1}
        with pytest.raises(InvalidArgumentError, match="row b'2' does not fit"):
            read(lambda source: source.index("recent").count("ann", group_by="placed"))
