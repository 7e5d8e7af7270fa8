"""Transactions across shards combined with other features: request ids, upgrades, credentials, watches, mirrors, full
disks and drops."""

import pytest
from flotta_consensus.api import Committed, Unknown
from flotta_proto.flotta import access_pb2, tables_pb2
from flotta_proto.flotta import cross_shard_pb2 as cross
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.flotta.tables_pb2_grpc import TablesStub
from flotta_proto.flotta.txn_pb2 import CommitRequest, CrossShardRequest, Txn
from flotta_proto.flotta.txn_pb2_grpc import CrossShardStub, TransactionsStub
from flotta_proto.kvdb.gateway_pb2 import GetRequest, PutRequest, Status
from flotta_proto.kvdb.gateway_pb2_grpc import KvGatewayStub
from flotta_storage.cross_shard.part_requests import PartRequests

from tests.simulation.calm_cluster import small_cluster
from tests.simulation.calm_site import CalmSite
from tests.simulation.security.credential_users import Users
from tests.simulation.transactions.cross_shard_steps import (
    Node,
    absent,
    commit,
    create,
    id_at,
    keep_parts_open,
    new_key,
    puts,
    value_in,
)
from tests.simulation.watches.watch_steps import Watch

pytestmark = pytest.mark.slow


@pytest.fixture
def node():
    with small_cluster(shards=2) as cluster:
        yield Node(cluster)


@pytest.mark.parametrize("offset_ms", [-3_600_000, 3_600_000])
def test_an_untimely_request_id_leaves_no_lock_for_the_retry(node, offset_ms):
    keys = new_key(0), new_key()
    refused = commit(node, ("", puts(*keys, value=b"refused")), request_id=id_at(node, offset_ms))
    assert (refused.status.code, refused.untimely) == (Status.INVALID_ARGUMENT, True)
    node.cluster.wait(100)
    assert commit(node, ("", absent(*keys))).succeeded
    assert commit(node, ("", puts(*keys)), request_id=f"flotta:{refused.time_ms}:x").succeeded


def test_reused_request_id_is_refused_and_leaves_no_lock(node):
    home_key, key, request_id = new_key(0), new_key(), id_at(node)
    assert commit(node, ("", puts(home_key, new_key())), request_id=request_id).succeeded
    assert commit(node, ("", puts(home_key, key)), request_id=request_id).status.code == Status.INVALID_ARGUMENT
    node.cluster.wait(100)
    assert commit(node, ("", absent(key, new_key(0)))).succeeded


def test_a_transaction_without_writes_is_retried_after_a_lost_answer(node, monkeypatch):
    def lose_one(parts, replica, entries, answer, outcomes):
        if entries[0].request.kind == pb.DECIDE:
            outcomes = [Unknown("")]
            monkeypatch.undo()
        done(parts, replica, entries, answer, outcomes)

    done, txn = PartRequests._done, absent(new_key(0), new_key())
    assert commit(node, ("", txn)).succeeded
    node.cluster.wait(100)
    monkeypatch.setattr(PartRequests, "_done", lose_one)
    assert commit(node, ("", txn)).succeeded
    assert PartRequests._done is done
    node.cluster.wait(100)
    assert not node.replica().ledger().parts


@pytest.mark.parametrize("limit", [{"bytes": 100}, {"keys": 2}, {"rate": 1}])
def test_transaction_over_the_rate_limit_commits_and_delays_the_next(node, limit):
    users, keys = Users(node.cluster), [new_key(0), *(new_key() for _ in range(8))]
    create(node, "a", "b")
    users.create("app")
    users.grant("app", access_pb2.WRITE, scope=access_pb2.ALL_TABLES, **limit)
    tables = [{"name": name, "txn": puts(*keys, value=bytes(50))} for name in ("default", "a", "b")]
    assert users.call("app", CrossShardStub, "Commit", CrossShardRequest(tables=tables)).succeeded
    status = users.call("app", CrossShardStub, "Commit", CrossShardRequest(tables=tables)).status
    assert status.code == Status.RATE_LIMITED and "credential app is over its limit" in status.message


@pytest.mark.parametrize("timeout", [0.4, 1, 3, 5])
def test_requests_for_a_blocked_key_learn_the_reason_before_their_deadline(node, monkeypatch, timeout):
    key = new_key()
    keep_parts_open(monkeypatch)
    assert commit(node, ("", puts(new_key(0), key))).succeeded
    for method, request in (("Get", GetRequest(key=key)), ("Put", PutRequest(key=key))):
        status = node.cluster.call(KvGatewayStub, method, request, timeout=timeout).status
        assert status.code == Status.UNAVAILABLE and status.message.endswith("which waits for shard-0")


def test_watchers_get_one_change_per_part_and_no_aborts(node):
    home_key, first, second = new_key(0), new_key(), new_key()
    watch = Watch(node.cluster)
    assert commit(node, ("", puts(home_key, first, second))).succeeded
    watch.until(lambda: len(watch.copy.delivered) == 2)
    assert not any(change.decision for change in watch.copy.delivered), "it names shards of other tables"
    assert sorted(watch.next(2), key=len) == [{home_key: b"2"}, {first: b"2", second: b"2"}]
    aborted = puts(first, value=b"aborted")
    aborted.compares.extend(absent(home_key).compares)
    assert not commit(node, ("", aborted)).succeeded
    assert commit(node, ("", Txn(success=[{"delete": {"key": key}} for key in (home_key, second)]))).succeeded
    assert sorted(watch.next(2), key=list) == [{home_key: None}, {second: None}]
    watch.close()


def test_full_disk_refuses_puts_but_allows_deletes_and_finishes(node):
    keys, attempt = (new_key(0), new_key()), node.attempt()
    vote = node.prepare(attempt, puts(keys[1])).vote
    node.process.handler.no_puts = "the disk is nearly full"
    node.finish(attempt, vote)
    status = commit(node, ("", puts(*keys, value=b"3"))).status
    assert (status.code, status.message) == (Status.RATE_LIMITED, "the disk is nearly full")
    assert [value_in(node, "default", key) for key in keys] == [b"", b"2"]
    assert commit(node, ("", Txn(success=[{"delete": {"key": key}} for key in keys]))).succeeded
    assert value_in(node, "default", keys[1]) == b""


@pytest.mark.parametrize(("dropped", "kept"), [("home", "part"), ("part", "home")])
def test_drop_waits_for_open_part_and_other_table_keeps_rows(node, monkeypatch, dropped, kept):
    create(node, "home", "part")
    keep_parts_open(monkeypatch)
    assert commit(node, ("home", puts(b"k")), ("part", puts(b"k"))).succeeded
    request = tables_pb2.DropTableRequest(name=dropped)
    dropping = node.cluster.begin(TablesStub(node.cluster.channel()).Drop(request, timeout=20))
    node.cluster.wait(3_000)
    assert not dropping.done()
    monkeypatch.undo()
    node.cluster.wait(4_000)
    assert dropping.result() is not None and len(node.cluster.world.map_rules.newest.shards) == 3
    assert value_in(node, kept, b"k") == b"2"


@pytest.mark.parametrize("answer", [Unknown(""), Committed(1, 1, cross.Verdict(kind=cross.Verdict.STALE))])
def test_gateway_in_doubt_never_commits_into_a_recreated_table(node, monkeypatch, answer):
    """The decide commits, but its verdict is lost. Its repeat gets `answer`, after the table has been replaced."""

    def lose_then_delay(parts, replica, entries, reply, outcomes):
        if not entries[0].request.request_id:
            return done(parts, replica, entries, reply, outcomes)
        decides.append((parts, replica, entries, reply))
        return done(*decides[0], [Unknown("")]) if len(decides) == 1 else None

    create(node, "home", "part")
    done, decides = PartRequests._done, []
    monkeypatch.setattr(PartRequests, "_done", lose_then_delay)
    request = CrossShardRequest(tables=[{"name": name, "txn": puts(b"k")} for name in ("home", "part")])
    committing = node.cluster.begin(CrossShardStub(node.cluster.channel()).Commit(request, timeout=20))
    node.cluster.wait(500)
    node.cluster.call(TablesStub, "Drop", tables_pb2.DropTableRequest(name="home"))
    create(node, "home")
    monkeypatch.undo()
    done(*decides[-1], [answer])
    node.cluster.wait(1_000)
    status = committing.result().status
    assert status.code == Status.TIMEOUT and "home was dropped and created again" in status.message
    assert (value_in(node, "home", b"k"), value_in(node, "part", b"k")) == (b"", b"2")


def test_planned_promotion_keeps_whole_transactions_and_request_ids(node, monkeypatch):
    def commit_at_site():
        return node.cluster.call(CrossShardStub, "Commit", request, address=address, timeout=20)

    create(node, "other", "home", "part")  # so that the tables get other ids at the site
    site = CalmSite(node.cluster, "home", "part")
    address, txn = site.world.gateways[0].address, puts(b"k")
    txn.compares.extend(absent(b"k").compares)
    tables = [{"name": name, "txn": txn} for name in ("home", "part")]
    request = CrossShardRequest(tables=tables, ctx={"request_id": id_at(node)})
    assert "is a mirror: send transactions across shards to its source" in commit_at_site().status.message
    keep_parts_open(monkeypatch)
    request.retry_table_id = node.cluster.call(CrossShardStub, "Commit", request).tables[0].table_id
    for name in ("home", "part"):
        node.cluster.run(site.promote(name))
    node.cluster.world.pass_until(lambda: "" if site.is_promoted("home") else "home", "not promoted")
    node.cluster.wait(2_000)
    assert not site.is_promoted("part")
    monkeypatch.undo()
    node.cluster.world.pass_until(lambda: "" if site.is_promoted("part") else "part", "not promoted")
    node.cluster.wait(500)
    assert [value_in(node, name, b"k", address) for name in ("home", "part")] == [b"2", b"2"]
    assert commit_at_site().succeeded, "a retry gets the outcome at the source, although its compares fail by now"


def add_up_to(most):
    return Txn(success=[{"bounded_add": {"key": b"k", "number": 1, "max": most}}])


def test_add_needs_the_permission_to_write(node):
    users = Users(node.cluster)
    create(node, "a")
    users.create("app")
    users.grant("app", access_pb2.READ, scope=access_pb2.ALL_TABLES)
    tables = [{"name": name, "txn": add_up_to(0)} for name in ("default", "a")]
    across = users.call("app", CrossShardStub, "Commit", CrossShardRequest(tables=tables))
    alone = users.call("app", TransactionsStub, "Commit", CommitRequest(table="a", txn=add_up_to(0)))
    assert (across.status.code, alone.status.code) == (Status.PERMISSION_DENIED, Status.PERMISSION_DENIED)


def test_mirror_forwards_bounded_adds_and_keeps_their_outcomes_when_promoted(node):
    def add_at_site(name):
        request = CommitRequest(table="counters", txn=add_up_to(1), ctx={"request_id": first_id + name})
        return node.cluster.call(TransactionsStub, "Commit", request, address=address, timeout=20)

    create(node, "counters")
    site = CalmSite(node.cluster, "counters")
    address, first_id = site.world.gateways[0].address, id_at(node)
    assert add_at_site("first").results[0].number == 1
    info = add_at_site("second").status.info
    assert (info.reason, info.key, info.value) == ("OUT_OF_BOUNDS", b"k", "1")
    node.cluster.run(site.promote("counters"))
    node.cluster.world.pass_until(lambda: "" if site.is_promoted("counters") else "counters", "not promoted")
    node.cluster.wait(500)
    assert add_at_site("first").results[0].number == 1
    assert add_at_site("second").status.info == info
    assert value_in(node, "counters", b"k", address) == b"1"


def test_shared_commit_with_a_refused_add_is_withdrawn(node):
    create(node, "a")
    tables = [{"name": "default", "txn": puts(b"k")}, {"name": "a", "txn": add_up_to(0)}]
    response = node.cluster.call(CrossShardStub, "Commit", CrossShardRequest(tables=tables, shared_shards=2))
    assert (response.status.code, response.succeeded, value_in(node, "default", b"k")) == (Status.OK, False, b"")
