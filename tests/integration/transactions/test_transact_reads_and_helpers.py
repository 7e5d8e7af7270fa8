"""Read-only transactions with concurrent writers, snapshots of several tables, the helpers of a transaction, and
`put_many`."""

import pytest
from flotta import (
    AlreadyExistsError,
    Client,
    InvalidArgumentError,
    PayloadTooLargeError,
    PreconditionFailedError,
    outside_transaction,
)
from flotta._sync.transactions import snapshot_reads

from tests.integration.transactions.transact_cluster import (
    ONE_SHARD,
    client_fixture,  # noqa: F401 - a fixture
    commits_of,
    served_fixture,  # noqa: F401 - a fixture
)


@pytest.fixture(autouse=True)
def snapshot_after_the_first_conflict(monkeypatch):
    monkeypatch.setattr(snapshot_reads, "QUICK_RUN_S", 0)


def test_a_reader_finishes_although_every_run_is_overtaken(client):
    orders, keys = client.table("orders", int), [f"row:{n}" for n in range(1_500)]
    client.put_many(dict.fromkeys(keys[::2], "x"))
    orders.put_many({"total": 100, "at:100": 100})

    def audit(t):
        number = int(t.get("a").value)
        with outside_transaction():
            newest = client.increment("a")
            orders.put_many({"total": newest, f"at:{newest}": newest})
            orders.delete(f"at:{newest - 1}")
        seen = [t.table(orders).get(f"at:{number}"), *t.table(orders).scan("total")]
        return {entry.value - number for entry in seen}, [entry is not None for entry in t.get_many(keys)]

    assert client.transact(audit) == ({0}, [True, False] * 750)


def test_an_error_on_a_snapshot_is_raised(client):
    def fail(t):
        with outside_transaction():
            raise KeyError(t.get("a"), client.increment("a"))

    with pytest.raises(KeyError):
        client.transact(fail)


@pytest.mark.parametrize(
    "leave", [lambda t: t.put("b", "1"), lambda t: t.table("orders").get("k"), lambda t: t.get("c")]
)
def test_a_run_that_leaves_its_snapshot_is_validated(client, monkeypatch, leave):
    """It writes, reads another table, or reads a row that expired while the snapshot was opened."""

    def open_late(*arguments):
        snapshots = open_tables(*arguments)
        snapshots["default"].parts[0].expired_ms = client.get("c").expire_time_ms
        return snapshots

    def function(t):
        if (number := int(t.get("a").value)) == 101:
            leave(t)
        if number < 102:
            with outside_transaction():
                client.increment("a")
        return number

    open_tables = snapshot_reads.open_tables
    monkeypatch.setattr(snapshot_reads, "open_tables", open_late)
    client.touch("c", ttl_ms=600_000)
    assert (client.transact(function), client.get("b").value) == (102, b"100")


def test_snapshot_spans_two_tables(client):
    client.table("orders").put("a", "7")
    with client.snapshot("orders", "default") as view:
        client.transact(lambda t: (t.increment("a"), t.table("orders").increment("a")))
        assert (view.get("a").value, view.table("default", int).get("a").value) == (b"7", 100)
        with pytest.raises(InvalidArgumentError, match="table other is not in this snapshot"):
            view.table("other")


def test_increment_sees_own_writes_and_keeps_the_ttl(client):
    def count(t):
        t.delete("b")
        return t.increment("a", 5), t.increment("a"), t.increment("b", ttl_ms=600_000), t.increment("c", -1, ttl_ms=9)

    client.touch("a", ttl_ms=600_000)
    expiry_ms = client.get("a").expire_time_ms
    assert client.transact(count) == (105, 106, 1, 99)
    rows = [(entry.value, entry.expire_time_ms) for entry in client.get_many(list("abc"))]
    assert rows == [(b"106", expiry_ms), (b"1", client.get("b").update_time_ms + 600_000), (b"99", 0)]
    for value in ("1_0", str(2**63 - 1)):
        client.put("d", value)
        with pytest.raises(PreconditionFailedError, match="table default, key b'd'"):
            client.transact(lambda t: t.increment("d"))


def test_put_if_absent(client):
    client.delete("a")
    for keys in ("ab", "aa"):
        with pytest.raises(AlreadyExistsError, match=f"table default, key b'{keys[1]}'"):
            client.transact(lambda t, keys=keys: [t.put(key, "new", if_absent=True) for key in keys])
    assert client.get("a") is None
    client.transact(lambda t: [t.delete("b"), *(t.put(key, "new", if_absent=True) for key in "ab")])
    assert [entry.value for entry in client.get_many(["a", "b"])] == [b"new", b"new"]


def test_field_errors_name_table_and_key(client, served):
    client.create_table("small", shards=2)
    client.set_table_options("small", value_bytes_max=10)
    invalid_puts = [("", "v", None), ("k" * 99_999, "v", None), ("k", 5, None), ("k", "v", 0), ("k", "v" * 11, None)]
    for key, value, ttl_ms in invalid_puts:
        with pytest.raises(InvalidArgumentError, match=rf"\(table small, key b?'{key[:9]}"):
            client.transact(lambda t, k=key, v=value, ms=ttl_ms: (t.delete("a"), t.table("small").put(k, v, ttl_ms=ms)))
    with pytest.raises(PayloadTooLargeError):
        client.table("small").put_many({**dict.fromkeys("abcdefgh", "v"), "k": "v" * 11})
    assert client.table("small").count() == 0
    with (
        Client(f"127.0.0.1:{served[1].gateway.port}") as other,
        pytest.raises(InvalidArgumentError, match="this client"),
    ):
        client.transact(lambda t: t.table(other.table("small")))


def test_put_many_is_atomic_across_shards(client):
    client.delete_many(list("abc"))
    with pytest.raises(AlreadyExistsError):
        client.put_many(dict.fromkeys("abcd", "new"), if_absent=True)
    assert client.get_many(list("abc")) == [None] * 3


def test_non_atomic_put_many_writes_each_shard(client, monkeypatch):
    sent = commits_of(client, monkeypatch)
    client.put_many(dict.fromkeys("abcd", "new"), atomic=False)
    assert {service for service, _ in sent} == {ONE_SHARD}
    assert {entry.value for entry in client.get_many(list("abcd"))} == {b"new"}


def test_put_many_above_the_size_limit_needs_atomic_false(client):
    keys = "abcde"
    size = 1_000_000
    before = client.get_many(list(keys))
    with pytest.raises(PayloadTooLargeError, match="pass atomic=False") as caught:
        client.put_many(dict.fromkeys(keys, bytes(size)))
    assert caught.value.size > caught.value.limit == 4 << 20
    assert client.get_many(list(keys)) == before
    client.put_many(dict.fromkeys(keys, bytes(size)), atomic=False)
    assert {len(entry.value) for entry in client.get_many(list(keys))} == {size}
