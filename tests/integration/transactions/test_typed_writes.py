"""Writes to a typed table keep what they do not change, and store only what the type accepts."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from uuid import UUID, uuid4

import pytest
from flotta import DecodeError, InvalidArgumentError
from pydantic import NonNegativeInt

from tests.integration.transactions.transact_cluster import client_fixture, served_fixture  # noqa: F401 - fixtures

ROW = {"cents": 120, "receipt": None, "address": "Storgata 1"}


@dataclass
class Order:
    cents: int
    receipt: str | None = None


@dataclass
class Parcel:
    cents: int
    public_id: UUID = field(default_factory=uuid4)


@pytest.fixture(scope="module")
def indexed(served):
    loop, cluster = served
    loop.run(cluster.client.create_table("indexed", shards=2))
    loop.run(cluster.client.table("indexed", Order).create_index("by_cents", ["cents"]))


@pytest.fixture
def stored(client, indexed):
    table = client.table("indexed", dict)
    table.put("7", ROW)
    return table


READS = {
    "get": lambda t: t.get("7").value,
    "get_many": lambda t: t.get_many(["6", "7"])[1].value,
    "scan": lambda t: t.scan("7")[0].value,
    "index": lambda t: t.index("by_cents").scan(120)[0].value,
    "update": lambda t: t.update("7", replace),
    "view": lambda t: t.table("indexed", Order).get("7").value,
}


@pytest.mark.parametrize("read", READS)
def test_put_after_a_read_keeps_unknown_fields(client, stored, read):
    def pay(t):
        order = READS[read](t)
        t.put("7", replace(order, receipt="r-0"))
        t.put("7", replace(order, receipt="r-1"))

    client.table("indexed", Order).transact(pay)
    assert stored.get("7").value == ROW | {"receipt": "r-1"}


@pytest.mark.parametrize(
    "before",
    [
        lambda t: None,
        lambda t: t.table("indexed", dict).get("7"),
        lambda t: (t.get("7"), t.delete("7")),
        lambda t: (t.get("7"), t.table("indexed", dict).put("7", {"receipt": 1})),
    ],
)
def test_put_replaces_a_row_that_its_type_has_not_read(client, stored, before):
    client.table("indexed", Order).transact(lambda t: (before(t), t.put("7", Order(5))))
    assert stored.get("7").value == {"cents": 5, "receipt": None}


def test_old_row_is_read_once_its_generated_default_is_stored(client, stored):
    parcels = client.table("indexed", Parcel)
    for read in (lambda: parcels.get("7"), lambda: list(parcels.scan()), lambda: parcels.transact(READS["get"])):
        with pytest.raises(DecodeError, match="lacks public_id"):
            read()
    assert parcels.update("7", replace) == parcels.get("7").value
    assert stored.get("7").value["address"] == ROW["address"]


INCREMENTS = {
    "increment": lambda table, key, by: table.increment(key, by),
    "t.increment": lambda table, key, by: table.transact(lambda t: t.increment(key, by)),
    "conditional": lambda table, key, by: table.conditional().increment(key, by).commit().results[0],
}


@pytest.mark.parametrize("call", INCREMENTS)
def test_increment_respects_the_type(client, call):
    increment = INCREMENTS[call]
    balances = client.table("default", NonNegativeInt)
    client.delete("new")
    assert increment(balances, "a", -100) == 0
    for table, key in ((balances, "a"), (balances, "new"), (client.table("default", Order), "new")):
        with pytest.raises(InvalidArgumentError, match=r"the sum for .* does not fit"):
            increment(table, key, -1)
    assert (client.get("a").value, client.get("new")) == (b"0", None)
    assert increment(client.table("default", float), "new", 2) == 2


@pytest.mark.parametrize("call", ["increment", "conditional"])
def test_concurrent_increments_stop_at_the_bound(client, call):
    balances = client.table("default", NonNegativeInt)

    def withdraw(_):
        try:
            return INCREMENTS[call](balances, "a", -30)
        except InvalidArgumentError:
            return -1

    with ThreadPoolExecutor(6) as pool:
        assert sorted(pool.map(withdraw, range(6))) == [-1, -1, -1, 10, 40, 70]


def test_checked_increment_sets_a_ttl_only_on_a_new_key(client):
    balances = client.table("default", NonNegativeInt)
    client.delete("new")
    balances.increment("new", ttl_ms=600_000)
    balances.increment("a", ttl_ms=600_000)
    assert [bool(entry.expire_time_ms) for entry in balances.get_many(["new", "a"])] == [True, False]


def test_conditional_commit_checks_the_sums_of_the_branch_that_runs(client):
    balances = client.table("default", NonNegativeInt)
    outcome = balances.conditional().if_absent("a").increment("a", -500).otherwise().put("e", 1).commit()
    assert (outcome.succeeded, balances.get("e").value) == (False, 1)
    assert balances.conditional().put("a", 500).increment("a", -500).commit().results == [None, 0]
    with pytest.raises(InvalidArgumentError, match="does not fit"):
        balances.conditional().if_value("e", 1).delete("e").increment("e", -1).commit()
    assert balances.get("e").value == 1
    with pytest.raises(InvalidArgumentError, match=r"use transact and t\.increment"):
        balances.conditional().if_absent("a").otherwise().increment("a")
