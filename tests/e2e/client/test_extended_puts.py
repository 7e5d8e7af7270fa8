"""Commits that keep expiry times or drop duplicate jobs in the shard."""

from uuid import uuid4

import pytest
from flotta import Client
from flotta._core.requests.retries import READ
from flotta_proto.flotta.txn_pb2 import CommitRequest, CrossShardRequest

from tests.harness.cluster.dev_process import dev

HOUR_MS = 3_600_000


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with dev(tmp_path_factory.mktemp("dev") / "data") as run:
        run.announced()
        yield run.endpoints()["gateway"]


@pytest.fixture(scope="module")
def rival(address):
    with Client(address, timeout_ms=60_000) as client:
        yield client


@pytest.fixture
def client(address):
    with Client(address, timeout_ms=60_000) as client:
        yield client


@pytest.fixture
def name():
    return f"t{uuid4().hex}"


@pytest.fixture
def table(client, name):
    client.create_table(name, shards=2)
    return client.table(name, int)


def txns_of(request):
    if isinstance(request, CrossShardRequest):
        return [table.txn for table in request.tables]
    return [request.txn] if isinstance(request, CommitRequest) else []


def before_commits(client, monkeypatch, change):
    """Call `change` with the transactions and the attempts of each request that writes."""
    cluster = client._calls.cluster
    exchange = cluster.exchange

    def changed(method, request, attempts, *others, **options):
        if options.get("retry", READ).changes and txns_of(request):
            change(txns_of(request), attempts)
        return exchange(method, request, attempts, *others, **options)

    monkeypatch.setattr(cluster, "exchange", changed)


@pytest.mark.parametrize("keys", ["a", "abcd"], ids=["one shard", "two shards"])
@pytest.mark.parametrize("request_id", ["", "once"])
def test_expiry_times_stay_exact(table, keys, request_id):
    for key in keys:
        table.put(key, 0, ttl_ms=HOUR_MS)
    expected = [(10, entry.expire_time_ms) for entry in table.scan()]

    def change(t):
        for key in keys:
            t.increment(key, ttl_ms=5)
            t.update(key, lambda old: 10 * old)

    table.transact(change, request_id=request_id)
    assert [(entry.value, entry.expire_time_ms) for entry in table.scan()] == expected


def test_a_later_put_or_delete_ends_the_kept_expiry(table):
    def change(t):
        for key in "abc":
            t.increment(key)
        t.put("a", 5)
        t.put("b", 5, ttl_ms=2 * HOUR_MS)
        t.delete("c")
        for key in "abc":
            t.increment(key)

    for key in "abc":
        table.put(key, 0, ttl_ms=HOUR_MS)
    table.transact(change)
    a, b, c = table.scan()
    assert [a.value, b.value, c.value] == [6, 6, 1]
    assert [a.expire_time_ms, b.expire_time_ms, c.expire_time_ms] == [0, b.update_time_ms + 2 * HOUR_MS, 0]


@pytest.mark.parametrize("options", [{"dedup_ms": HOUR_MS}, {"group": "ann"}], ids=["timed", "grouped"])
@pytest.mark.parametrize(("request_id", "runs", "job"), [("", 2, b"mine"), ("once", 3, b"theirs")])
def test_a_dedup_key_that_changes_before_every_commit_stalls_nothing(
    client, rival, table, name, monkeypatch, options, request_id, runs, job
):
    queue = client.queue(name)
    calls = []

    def take_or_free_key(*_):
        if not rival.queue(name).purge():
            rival.queue(name).put("theirs", dedup="key", **options)

    def change(t):
        calls.append(t)
        assert len(calls) <= runs
        t.increment("a")
        t.enqueue(queue, "mine", dedup="key", **options)

    with monkeypatch.context() as patches:
        before_commits(client, patches, take_or_free_key)
        table.transact(change, request_id=request_id)
    assert (len(calls), table.get("a").value) == (runs, 1)
    assert queue.put("late", dedup="key") is None
    with queue.consume() as consumer:
        assert [taken.value for taken in consumer.take()] == [job]
        assert queue.purge() == 0
