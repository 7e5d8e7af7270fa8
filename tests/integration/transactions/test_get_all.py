"""`get_all` of a client and of a transaction, on a real cluster."""

import pytest
from flotta import (
    AsyncClient,
    Client,
    Consistency,
    DecodeError,
    InvalidArgumentError,
    NoTableError,
    outside_transaction,
)
from flotta._sync.transactions import snapshot_reads
from flotta.observers import record_calls

from tests.integration.transactions.transact_cluster import (
    client_fixture,  # noqa: F401 - a fixture
    served_fixture,  # noqa: F401 - a fixture
)


@pytest.fixture(name="orders")
def orders_fixture(client):
    orders = client.table("orders", list[int])
    orders.put_many({"a": [1], "b": [2]})
    return orders


@pytest.fixture(name="sent")
def sent_fixture(client, orders, monkeypatch):
    """The method of each request."""
    sent = []
    cluster = client._calls.cluster
    exchange = cluster.exchange

    def recording(method, *arguments, **options):
        sent.append(method.path.rpartition("/")[2])
        return exchange(method, *arguments, **options)

    monkeypatch.setattr(cluster, "exchange", recording)
    return sent


def values(entries):
    return [entry and entry.value for entry in entries]


@pytest.mark.parametrize("consistency", Consistency)
def test_keys_of_several_tables_take_one_request(client, orders, sent, consistency):
    gets = (orders, "a"), (client, "a"), (orders, "missing"), ("orders", b"b"), (orders, "a")
    entries = client.get_all(*gets, consistency=consistency)
    assert sent == ["GetAll"]
    entries[0].value.append(9)
    assert values(entries) == [[1, 9], b"100", None, b"[2]", [1]]
    assert entries[1].guarantee == client.get("a", consistency=consistency).guarantee


def test_no_gets_take_no_request(client, sent):
    assert client.get_all() == () and sent == []


def test_asynchronous_client(served, orders):
    async def read():
        async with AsyncClient(f"127.0.0.1:{served[1].gateway.port}") as client:
            gets = (client.table("orders", list[int]), "b"), (client, "a")
            return await client.get_all(*gets), await client.transact(lambda t: t.get_all(*gets))

    assert [values(entries) for entries in served[0].run(read())] == [[[2], b"100"]] * 2


def test_more_gets_than_a_batch_takes(client, orders):
    gets = [(client, f"missing:{number}") for number in range(1_000)]
    assert values(client.get_all((orders, "a"), *gets, (client, "b"))) == [[1], *[None] * 1_000, b"100"]


def test_values_that_do_not_fit_into_one_response(client, orders):
    large = bytes(9 << 20)
    client.put("large", large)
    try:
        assert values(client.get_all((client, "large"), (orders, "a"), (client, "large"))) == [large, [1], large]
    finally:
        client.delete("large")


def test_error_of_one_get_is_raised(client, orders):
    with pytest.raises(NoTableError, match="nowhere"):
        client.get_all((orders, "a"), ("nowhere", "a"))
    with pytest.raises(DecodeError):
        client.get_all((orders, "a"), (client.table("default", list[int]), "a"))


def test_invalid_arguments_send_nothing(client, orders, sent):
    with Client("127.0.0.1:1") as other:
        invalid = {
            r"gets\[1\] must be a tuple": [(orders, "a")],
            r"the key of gets\[1\] is 0 bytes": (orders, ""),
            r"the key of gets\[1\] is None": (orders, None),
            r"gets\[1\] has a session": (orders.session(), "a"),
            "must be of this client": (other.table("orders"), "a"),
            r"the table of gets\[1\] is of type int; it must be of this client": (7, "a"),
            "has an empty name": ("", "a"),
        }
        for message, get in invalid.items():
            with pytest.raises(InvalidArgumentError, match=message):
                client.get_all((orders, "a"), get)
    with pytest.raises(InvalidArgumentError, match=r"as get_all\(\*gets\)"):
        client.get_all([(orders, "a"), (orders, "b")])
    assert sent == []


def test_observers_see_one_call(client, orders):
    with record_calls(keys=True) as calls:
        client.get_all((orders, "a"), (client, "missing"))
    assert [(call.operation, call.rows, call.keys) for call in calls] == [("get_all", 1, (b"a", b"missing"))]


def test_transaction_sees_its_writes_and_reads_each_key_once(client, orders, sent):
    def read(t):
        t.get("a")
        t.table(orders).put("a", [5])
        t.delete("b")
        entries = t.get_all((client, "a"), (orders, "a"), (client, "b"), (orders, "b"), (client, "c"), ("orders", "b"))
        assert t.table(orders).get("b") == entries[3] and t.get_all((client, "c")) == (entries[4],)
        assert sent == ["Get", "GetAll"]
        return entries

    assert values(client.transact(read)) == [b"100", [5], None, [2], b"100", b"[2]"]


@pytest.mark.parametrize("key", ["b", "new"])
def test_transaction_runs_again_if_a_key_has_changed(client, orders, key):
    orders.delete("new")
    seen = []

    def copy(t):
        _, order = t.get_all((client, "a"), (orders, key))
        if not seen:
            with outside_transaction():
                orders.put(key, [7])
        seen.append(order and order.value)
        t.put("copy", str(seen[-1]))

    client.transact(copy)
    assert len(seen) == 2 and client.get("copy").value == b"[7]"


def test_reader_that_is_always_overtaken_finishes_on_a_snapshot(client, orders, monkeypatch):
    monkeypatch.setattr(snapshot_reads, "QUICK_RUN_S", 0)
    orders.put("a", [100])

    def audit(t):
        with outside_transaction():
            orders.put("a", [client.increment("a")])
        count, order = t.get_all((client, "a"), (orders, "a"))
        with outside_transaction():
            orders.put("a", [client.increment("a")])
        return int(count.value) - order.value[0]

    assert client.transact(audit) == 0
