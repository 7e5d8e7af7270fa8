"""The reasons and effects of errors, from the process that refuses to the SDK's exception."""

import flotta
import pytest
from flotta import Effect, ErrorReason, InvalidArgumentError, PayloadTooLargeError, PreconditionFailedError, Put
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX, VALUE_BYTES_MAX
from flotta_gateway.cross_shard.parts import TXN_SHARDS_MAX

from tests.harness.refusals import refused_for
from tests.integration.transactions.transact_cluster import client_fixture, served_fixture  # noqa: F401 - fixtures

LONG_KEY = "k" * (KEY_BYTES_MAX + 1)
SMALL_BYTES_MAX = 30
LARGE = bytes(SMALL_BYTES_MAX + 1)


@pytest.fixture(scope="module")
def small_table(served):
    """The name of a table whose limit only the storage nodes enforce. The keys a and b are in different shards."""
    loop, cluster = served
    loop.run(cluster.client.create_table("small", shards=4))
    loop.run(cluster.client.set_table_options("small", value_bytes_max=SMALL_BYTES_MAX))
    return "small"


def put_each(table, keys, value):
    def write(t):
        for key in keys:
            t.put(key, value)

    table.transact(write)


LIMITS = {
    "key": (ErrorReason.TOO_LONG, lambda client: client.put(LONG_KEY, "v")),
    "keys": (ErrorReason.TOO_LONG, lambda client: client.get_many(["a", LONG_KEY])),
    "tuple-key": (ErrorReason.TOO_LONG, lambda _: flotta.key(LONG_KEY)),
    "transaction-key": (ErrorReason.TOO_LONG, lambda client: put_each(client, [LONG_KEY], "v")),
    "request-id": (ErrorReason.TOO_LONG, lambda client: client.put("a", "v", request_id="r" * 1_000)),
    "group": (ErrorReason.TOO_LONG, lambda client: client.queue("jobs").put("v", group="g" * 1_000)),
    "value": (ErrorReason.VALUE_TOO_LARGE, lambda client: client.put("a", bytes(VALUE_BYTES_MAX + 1))),
    "batch-value": (ErrorReason.VALUE_TOO_LARGE, lambda client: client.batch([Put("a", bytes(VALUE_BYTES_MAX + 1))])),
    "batch": (ErrorReason.TOO_MANY_ITEMS, lambda client: client.batch([Put("a", "v")] * 1_001)),
    "entries": (ErrorReason.TOO_MANY_ITEMS, lambda client: client.put_many({f"k{n}": "v" for n in range(20_000)})),
    "jobs": (ErrorReason.TOO_MANY_ITEMS, lambda client: client.queue("jobs").put_many(["v"] * 5_001)),
}


@pytest.mark.parametrize("limit", LIMITS)
def test_limit_has_a_reason(client, limit):
    reason, call = LIMITS[limit]
    with refused_for(reason, InvalidArgumentError):
        call(client)
    assert client.get("a").value == b"100"


def test_storage_node_gives_its_reason_to_puts_and_batches(client, small_table):
    table = client.table(small_table)
    with refused_for(ErrorReason.VALUE_TOO_LARGE, PayloadTooLargeError):
        table.put("a", LARGE)
    (error,) = table.batch([Put("a", LARGE)], return_errors=True)
    assert (error.reason, error.effect) == (ErrorReason.VALUE_TOO_LARGE, Effect.NONE)
    assert (error.size, error.limit) == (len(LARGE), SMALL_BYTES_MAX)


@pytest.mark.parametrize("keys", ["a", "abcdefgh"], ids=["one-shard", "across-shards"])
def test_transaction_names_the_key_of_a_large_value(client, small_table, keys):
    def write(t):
        for key in keys:
            t.put(key, LARGE if key == "a" else b"v")

    with refused_for(ErrorReason.VALUE_TOO_LARGE, PayloadTooLargeError):
        client.table(small_table).transact(write)


def test_refusals_of_a_shard_have_reasons(client):
    client.put("text", "x", request_id="once")
    with refused_for(ErrorReason.REQUEST_ID_REUSED, InvalidArgumentError):
        client.put("text", "y", request_id="once")
    with refused_for(ErrorReason.NOT_A_NUMBER, PreconditionFailedError):
        client.increment("text")
    with refused_for(ErrorReason.NOT_A_NUMBER, PreconditionFailedError):
        client.transact(lambda t: t.get("text") and t.increment("text"))


def test_put_many_in_too_many_shards_needs_atomic_false(client):
    client.create_table("wide", shards=TXN_SHARDS_MAX + 1)
    table = client.table("wide")
    keys = [f"k{number}" for number in range(900)]
    with refused_for(ErrorReason.TOO_MANY_SHARDS, InvalidArgumentError):
        put_each(table, keys, "v")
    with refused_for(ErrorReason.TOO_MANY_SHARDS, InvalidArgumentError):
        table.put_many(dict.fromkeys(keys, "w"))
    assert table.count() == 0
    table.put_many(dict.fromkeys(keys, "w"), atomic=False)
    assert {entry.value for entry in table.get_many(keys)} == {b"w"}


def test_refusal_of_the_coordinator_has_a_reason(client):
    with refused_for(ErrorReason.DEFAULT_TABLE_REQUIRED, PreconditionFailedError):
        client.drop_table("default")


@pytest.mark.parametrize(("keys", "effect"), [("abcd", Effect.NONE), ("abcdwxyz", Effect.PARTIAL)])
def test_put_many_reports_whether_other_shards_were_written(client, keys, effect):
    client.delete_many(list("bcdwxyz"))
    client.put_many(dict.fromkeys("bcd" if effect is Effect.NONE else "", "old"))
    with pytest.raises(flotta.AlreadyExistsError) as caught:
        client.put_many(dict.fromkeys(keys, "new"), if_absent=True, atomic=False)
    is_written = any(entry and entry.value == b"new" for entry in client.get_many(list(keys)))
    assert (caught.value.effect, is_written) == (effect, effect is Effect.PARTIAL)


def test_calls_of_several_steps_do_not_promise_that_nothing_was_done(client):
    client.create_table("sealed", shards=2)
    table = client.table("sealed")
    table.put_many(dict.fromkeys("abcd", "v"))
    client.set_table_options("sealed", read_only=True)
    calls = [
        (Effect.NONE, lambda: table.delete("a")),
        (Effect.NONE, lambda: table.delete_many(list("abcd"))),
        (Effect.PARTIAL, lambda: table.delete_range(everything=True, count=False)),
        (Effect.PARTIAL, lambda: table.rewrite(lambda value: b"w")),
    ]
    for effect, call in calls:
        with pytest.raises(PreconditionFailedError) as caught:
            call()
        assert (caught.value.reason, caught.value.effect) == (ErrorReason.READ_ONLY, effect)
