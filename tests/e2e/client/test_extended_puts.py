"""Commits that keep expiry times or drop duplicate jobs in the shard, and what they do where that is refused."""

from uuid import uuid4

import pytest
from flotta import Client, OutcomeUnknownError
from flotta_cluster.requests.txn_checks import has_extended_puts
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
        if options.get("changes") and txns_of(request):
            change(txns_of(request), attempts)
        return exchange(method, request, attempts, *others, **options)

    monkeypatch.setattr(cluster, "exchange", changed)


def refuse_extended_puts(client, monkeypatch, *, after_lost_attempt=False):
    """To an older gateway, such a step is empty. Returns the refused transactions."""
    refused = []

    def blank(txns, attempts):
        for txn in filter(has_extended_puts, txns):
            refused.append(txn)
            txn.success.add()
            attempts.in_doubt = after_lost_attempt

    before_commits(client, monkeypatch, blank)
    return refused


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


def test_an_older_cluster_gets_an_estimate_and_is_asked_once(client, table, monkeypatch):
    table.put("a", 0, ttl_ms=HOUR_MS)
    created_ms = table.get("a").create_time_ms
    refused = refuse_extended_puts(client, monkeypatch)
    monkeypatch.setattr("flotta._core.transactions.extended_puts.REFUSED_S", 600)
    monkeypatch.setattr("flotta._sync.transactions.kept_ttls.shard_time_ms", lambda *_: created_ms + 1_000)
    assert table.update("a", lambda old: old + 1) == 1
    entry = table.get("a")
    assert entry.expire_time_ms - entry.update_time_ms == HOUR_MS - 1_000
    assert table.update("a", lambda old: old + 1) == 2
    assert len(refused) == 1


def test_a_refusal_after_a_lost_attempt_is_not_followed_by_another_commit(client, table, monkeypatch):
    table.put("a", 0, ttl_ms=HOUR_MS)
    refuse_extended_puts(client, monkeypatch, after_lost_attempt=True)
    with pytest.raises(OutcomeUnknownError):
        table.update("a", lambda old: old + 1)
    assert table.get("a").value == 0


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


def test_an_older_cluster_still_drops_a_contended_duplicate(client, table, name, monkeypatch):
    queue = client.queue(name)
    queue.put("first", dedup="key", dedup_ms=HOUR_MS)
    monkeypatch.setattr(client._calls.cluster.job_queues.contended, "is_contended", lambda *_: True)
    refused = refuse_extended_puts(client, monkeypatch)
    table.transact(lambda t: (t.increment("a"), t.enqueue(queue, "second", dedup="key", dedup_ms=HOUR_MS)))
    assert (len(refused), table.get("a").value) == (1, 1)
    assert [waiting.value for waiting in queue.peek()] == [b"first"]
