"""`t.add`, and bounds on increments, against a real cluster."""

import asyncio
import pickle
from contextlib import suppress

import pytest
from flotta import (
    AlreadyExistsError,
    AsyncClient,
    BoundError,
    Effect,
    ErrorReason,
    IndexField,
    InvalidArgumentError,
    PreconditionFailedError,
    outside_transaction,
)
from flotta_cluster.hashing import shard_index
from pydantic import PositiveInt

from tests.integration.transactions.transact_cluster import (
    ACROSS,
    ONE_SHARD,
    client_fixture,  # noqa: F401 - a fixture
    commits_of,
    served_fixture,  # noqa: F401 - a fixture
)

HOUR_MS = 3_600_000
BESIDE_B = next(key for number in range(99) if shard_index(key := b"k%d" % number, 4) == shard_index(b"b", 4))
HOME_OR_NOT = pytest.mark.parametrize("keys", ["a", "ab", "ba"], ids=["one shard", "at the home", "at a prepare"])


def balances(client, keys="abcd"):
    return [int(entry.value) for entry in client.get_many(list(keys))]


def charging(keys, amount):
    """Takes `amount` from a, and 1 from the other keys. The shard of the first key decides."""

    def charge(t):
        for key in keys:
            t.add(key, -amount if key == "a" else -1, min=0)

    return charge


@HOME_OR_NOT
def test_failed_bound_writes_nothing(client, keys):
    client.transact(charging(keys, 60))
    before = balances(client)
    with pytest.raises(BoundError, match="is 40, and would become -1, which is below the minimum of 0") as caught:
        client.transact(charging(keys, 41))
    error = pickle.loads(pickle.dumps(caught.value))
    assert (error.table, error.key, error.value) == ("default", b"a", 40)
    assert (error.reason, error.effect) == (ErrorReason.OUT_OF_BOUNDS, Effect.NONE)
    assert balances(client) == before
    client.transact(charging(keys, 40))
    assert balances(client, "a") == [0]


@pytest.mark.parametrize("tables", [("default", "orders"), ("orders", "default")])
def test_error_names_the_table_of_its_key(client, tables):
    client.table("orders").put("a", "7")

    def add(t):
        for table in tables:
            t.table(table).add("a", 5, max=200 if table == "default" else 10)

    with pytest.raises(BoundError, match=r"above the maximum of 10 \(table orders\)") as caught:
        client.transact(add)
    assert (caught.value.table, caught.value.key, caught.value.value) == ("orders", b"a", 7)


@HOME_OR_NOT
@pytest.mark.parametrize(
    ("value", "reason"), [("text", ErrorReason.NOT_A_NUMBER), (str(1 - (1 << 63)), ErrorReason.NUMBER_TOO_LARGE)]
)
def test_row_that_cannot_take_the_add(client, keys, value, reason):
    client.put("a", value)
    with pytest.raises(PreconditionFailedError, match=r"key b'a'.*\(table default\)") as caught:
        client.transact(charging(keys, 1))
    assert caught.value.reason == reason
    assert (client.get("a").value, balances(client, "b")) == (value.encode(), [100])


@HOME_OR_NOT
def test_retry_of_a_commit_does_not_fail_at_its_own_sum(client, monkeypatch, keys):
    client.transact(charging(keys, 0))
    commits_of(client, monkeypatch, lose_first_answer_of=ACROSS if keys != "a" else ONE_SHARD)
    client.transact(charging(keys, 100))
    assert balances(client, "a") == [0]


@HOME_OR_NOT
def test_retry_of_a_refusal_is_refused_although_the_counter_has_grown(served, client, monkeypatch, keys):
    loop, cluster = served
    client.transact(charging(keys, 0))
    service = ACROSS if keys != "a" else ONE_SHARD
    commits_of(client, monkeypatch, lose_first_answer_of=service, meanwhile=lambda: loop.run(top_up(cluster)))
    with pytest.raises(BoundError) as caught:
        client.transact(charging(keys, 101))
    assert (caught.value.value, balances(client, "a")) == (100, [500])


async def top_up(cluster):
    await cluster.client.put("a", "500")


def test_request_id_counts_a_commit_once_and_forgets_a_refusal(client):
    with pytest.raises(BoundError):
        client.transact(charging("abc", 101), request_id="batch")
    for _ in range(2):
        client.transact(charging("abc", 100), request_id="batch")
    assert balances(client) == [0, 99, 99, 100]


@pytest.mark.parametrize("price_key", "bce", ids=["at the home", "at a third shard", "beside the counter"])
def test_add_from_a_stale_read_runs_again(client, price_key):
    client.put(price_key, "1000")

    def charge(t):
        price = int(t.get(price_key).value)
        if price == 1000:
            with outside_transaction():
                client.put(price_key, "30")
        t.add(BESIDE_B, 0)
        t.add("a", -price, min=0)

    client.transact(charge)
    assert balances(client, "a") == [70]


@pytest.mark.parametrize("keys", ["a", "abc"], ids=["at the home", "under locks"])
def test_concurrent_adds_never_run_again(served, client, keys):
    loop, cluster = served
    runs = []

    async def charge_once(rival, number):
        async def charge(t):
            runs.append(number)
            orders = t.table("orders")
            assert await orders.get(f"{keys}-{number}") is None
            orders.put(f"{keys}-{number}", "event")
            for key in keys if number % 2 else keys[::-1]:
                t.add(key, -4, min=0)

        with suppress(BoundError):
            await rival.transact(charge)

    async def compete():
        async with AsyncClient(f"127.0.0.1:{cluster.gateway.port}", timeout_ms=60_000) as rival:
            await asyncio.gather(*(charge_once(rival, number) for number in range(32)))

    loop.run(compete())
    assert sorted(runs) == list(range(32))
    assert (set(balances(client, keys)), client.table("orders").count(f"{keys}-")) == ({0}, 25)


def test_shard_of_the_counter_decides(client, monkeypatch):
    def charge(t):
        t.table("orders").update("7", lambda value: value, default=b"order")
        t.put("b", t.get("b").value)
        t.add("a")

    sent = commits_of(client, monkeypatch)
    client.transact(charge)
    home = sent[-1][1].tables[0]
    assert (home.name, home.txn.compares[0].key) == ("default", b"a")


def test_adds_to_one_key_are_checked_in_order(client):
    def borrow(t):
        t.add("a", -150, min=0)
        t.add("a", 150)
        t.put("a", "5")

    with pytest.raises(BoundError):
        client.transact(borrow)
    client.transact(lambda t: [t.add("a", by, min=0, max=250) for by in (150, -250, 3)])
    assert balances(client, "a") == [3]


def test_reads_see_the_adds(client):
    client.create_table("indexed", tags=True)
    table = client.table("indexed", int)
    table.create_index("by_tag", [IndexField("$tag", str)])

    def add_and_read(t):
        for key in ("get", "scan", "increment", "query"):
            t.add(key, 2)
            t.add(key, 3)
        assert t.get("get").value == 5
        assert [entry.value for entry in t.scan("s")] == [5]
        assert t.increment("increment") == 6
        assert [entry.value for entry in t.index("by_tag").scan()] == [5, 6, 5, 5]
        t.add("get", 1)
        t.put("put", 1)
        t.add("put", 1)
        t.delete("scan")
        t.add("scan", 1)

    table.transact(add_and_read)
    stored = {entry.key: entry.value for entry in table.scan()}
    assert stored == {b"get": 6, b"increment": 6, b"put": 2, b"query": 5, b"scan": 1}
    table.transact(lambda t: t.add("{new}"))
    assert table.index("by_tag").get("{new}").value == 1


def test_bound_holds_after_a_read_has_raised_its_error(client):
    def overdraw(t):
        t.add("a", -101, min=0)
        with pytest.raises(BoundError):
            t.get("a")

    with pytest.raises(BoundError):
        client.transact(overdraw)


def test_added_key_is_not_absent(client):
    def add_and_create(t):
        t.add("missing")
        t.put("missing", "0", if_absent=True)

    with pytest.raises(AlreadyExistsError):
        client.transact(add_and_create)


@pytest.mark.parametrize("is_read", [False, True])
def test_only_a_new_counter_gets_the_ttl(client, is_read):
    client.delete("window")

    def count(t, ttl_ms):
        for key in ("a", "window"):
            t.add(key, ttl_ms=ttl_ms)
            if is_read:
                t.get(key)

    client.transact(lambda t: count(t, HOUR_MS))
    client.transact(lambda t: count(t, 5 * HOUR_MS))
    window = client.get("window")
    assert (window.value, window.expire_time_ms - window.create_time_ms) == (b"2", HOUR_MS)
    assert not client.get("a").expire_time_ms


def test_watch_delivers_only_committed_sums(client):
    with client.watch("a") as watch:
        with pytest.raises(BoundError):
            client.transact(charging("ba", 101))
        client.transact(charging("ba", 30))
        assert next(iter(watch)).rows == [(b"a", b"70")]


INCREMENTS = {
    "table": lambda client, by, **bounds: client.increment("a", by, **bounds),
    "checked type": lambda client, by, **bounds: client.table("default", PositiveInt).increment("a", by, **bounds),
    "transaction": lambda client, by, **bounds: client.transact(lambda t: t.increment("a", by, **bounds)),
    "conditional": lambda client, by, **bounds: client.conditional().increment("a", by, **bounds).commit().results[0],
}


@pytest.mark.parametrize("increment", INCREMENTS.values(), ids=INCREMENTS)
def test_bounds_of_an_increment(client, increment):
    assert increment(client, 10, min=110, max=110) == 110
    for by, bounds in ((1, {"max": 110}), (-111, {"min": 0})):
        with pytest.raises(BoundError) as caught:
            increment(client, by, **bounds)
        assert (caught.value.table, caught.value.key, caught.value.value) == ("default", b"a", 110)
    with pytest.raises(InvalidArgumentError, match="min is 2; it must not be greater than max, which is 1"):
        increment(client, 1, min=2, max=1)
    assert balances(client, "a") == [110]


def test_add_refuses_a_type_that_must_check_the_sum(client):
    with pytest.raises(InvalidArgumentError, match=r"use t\.increment, or a table of int"):
        client.table("default", PositiveInt).transact(lambda t: t.add("a"))
