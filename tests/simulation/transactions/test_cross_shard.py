"""Transactions across shards: what each kind of request does at a lock, and what happens when a gateway goes away."""

import pytest
from flotta_cluster.hashing import shard_index
from flotta_cluster.requests.request_kinds import KINDS, AtLock
from flotta_cluster.requests.request_limits import SIMPLE_TXN_ITEMS_MAX
from flotta_consensus.api import Unknown
from flotta_proto.flotta import operator_pb2, tables_pb2, txn_pb2
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.flotta.cross_shard_pb2 import Verdict
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_proto.flotta.tables_pb2_grpc import TablesStub
from flotta_proto.flotta.txn_pb2 import Compare, CrossShardRequest, Txn
from flotta_proto.flotta.txn_pb2_grpc import CrossShardStub, SnapshotsStub
from flotta_proto.kvdb.gateway_pb2 import EVENTUAL, READ_YOUR_WRITES, GetRequest, Status
from flotta_proto.kvdb.gateway_pb2_grpc import KvGatewayStub
from flotta_runtime.security.method_access import token_metadata
from flotta_sim.rpc import TOKEN
from flotta_storage.core.index_catalog import IndexSpec
from flotta_storage.cross_shard.part_requests import PartRequests
from flotta_storage.merge.merge_source import seal_payload
from flotta_storage.replicas.holds import RESHAPING

from tests.simulation.calm_cluster import small_cluster
from tests.simulation.transactions.cross_shard_steps import RANGE, Node, commit, new_key, puts, request_at


@pytest.fixture(scope="module")
def node():
    with small_cluster(shards=2) as cluster:
        node = Node(cluster)
        yield node
        cluster.wait(2_500)
        assert node.replica(0).ledger().is_drained and node.replica(1).ledger().is_drained
        assert node.process.handler._shards.budget.requests == 0


@pytest.mark.parametrize("name", [pb.OperationKind.Name(k) for k in KINDS if KINDS[k].at_lock is not AtLock.SKIPS])
def test_each_request_kind_handles_a_locked_key_as_declared(node, name):
    """Takes need a table with tags, and are in tests/unit/storage/queues/test_storage_takes.py."""
    kind, key, attempt = pb.OperationKind.Value(name), new_key(), node.attempt()
    at_lock = KINDS[kind].at_lock
    node.ask(pb.PUT, key=key, value=b"1")
    fields = request_at(node, kind, key)
    vote = node.prepare(attempt, puts(key)).vote
    call = node.send(kind, **fields)
    early = node.reply(call, 200)
    assert node.ask(pb.GET, key=key, consistency=EVENTUAL).value == b"1"
    node.finish(attempt, vote)
    if at_lock in (AtLock.WAITS, AtLock.WAITS_FOR_ALL):
        assert early is None
        assert node.reply(call).code == Status.OK
    elif at_lock is AtLock.REPORTS:
        assert early.locked or Verdict.FromString(early.value).is_locked
    else:
        assert early is not None and (at_lock is AtLock.PASSES or early.code != Status.OK)
    after = {pb.PUT: b"", pb.DELETE: b"", pb.CLEAR: b"", pb.TXN: b"3", pb.CALL: b"1", pb.CALL_MANY: b"1"}
    assert node.ask(pb.GET, key=key).value == after.get(kind, b"2")
    if node.replica().indexes().indexes:
        node.set_indexes()


def test_writes_wait_for_a_locked_unique_value(node):
    attempt, value, key = node.attempt(), b'{"a": "x"}', new_key()
    node.ask(pb.PUT, key=key, value=b"1")
    node.set_indexes(IndexSpec(2, "email", True, (("a", 1, b""),)))
    vote = node.prepare(attempt, puts(new_key(), value=value)).vote
    calls = [node.send(pb.PUT, key=key, value=value), node.send(pb.TXN, 1, puts(key, value=value), key=key)]
    assert [node.reply(call, 100) for call in calls] == [None, None]
    assert node.replica().applied_revision() <= vote.revision + 4, "they must not poll through the log"
    assert node.ask(pb.SCAN_INDEX, scan={"index_id": 2, "end": b"s:x", "rows_max": 1}).code == Status.OK
    node.finish(attempt, vote)
    assert {node.reply(call).message for call in calls} == {"duplicate value in unique index 'email'"}
    assert "does not fit index 'email'" in node.ask(pb.CALL, **request_at(node, pb.CALL, key)).message
    node.set_indexes()
    assert node.ask(pb.SCAN_INDEX, scan={"index_id": 2, "rows_max": 1}).code == Status.UNAVAILABLE


@pytest.mark.parametrize("reverse", [False, True])
def test_merged_scan_waits_only_for_a_lock_that_it_reaches(node, reverse):
    keys, attempt = [new_key(index) for index in (0, 1, 1, 1, 0)], node.attempt()
    for position in (0, 1, 3, 4):
        node.ask(pb.PUT, shard_index(keys[position], 2), key=keys[position])
    node.prepare(attempt, puts(keys[2]))
    others = {"more_shard_ids": ["shard-1"], "more_epochs": [node.replica().state().epoch]}
    scan = {"start": keys[0], "end": keys[-1] + b"\0", "reverse": reverse, "bytes_max": 999}
    short, long = (node.send(pb.SCAN_SHARDS, 0, scan={**scan, "rows_max": rows}, **others) for rows in (1, 2))
    assert node.reply(short).code == Status.OK
    assert node.reply(long, 200) is None
    node.finish(attempt)
    assert node.reply(long).code == Status.OK


def test_shared_locks_block_only_writes(node):
    key, first, second = new_key(), node.attempt(), node.attempt()
    absent = Txn(compares=[Compare(key=key, target=Compare.VERSION)])
    assert node.prepare(first, absent).kind == node.prepare(second, absent).kind == Verdict.PREPARED
    assert node.ask(pb.GET, key=key).code == Status.NOT_FOUND
    put = node.send(pb.PUT, key=key, value=b"1", request_id="once")
    node.finish(first)
    assert node.reply(put) is None
    assert node.prepare(node.attempt(), absent).is_locked, "the waiting put must not starve"
    node.finish(second)
    assert (node.reply(put).code, node.reply(put).duplicate) == (Status.OK, False)


def test_session_reads_wait_but_not_until_the_deadline(node):
    key, attempt = new_key(), node.attempt(has_home=True)
    vote = node.prepare(attempt, puts(key)).vote
    get = node.send(pb.GET, key=key, read_mode=READ_YOUR_WRITES, session_revision=vote.revision, deadline_ms=400)
    refused = node.reply(get, 390)
    assert refused.code == Status.UNAVAILABLE and refused.message.endswith("which waits for shard-0")
    node.finish(attempt)


def test_read_row_does_not_expire_while_locked(node):
    key, attempt = new_key(), node.attempt()
    version = node.ask(pb.PUT, key=key, value=b"lease", ttl_ms=300).version
    read = Txn(compares=[Compare(key=key, target=Compare.VERSION, version=version)])
    assert node.prepare(attempt, read).kind == Verdict.PREPARED
    node.cluster.wait(300)
    get = node.send(pb.GET, key=key)
    assert node.reply(get, 3_000) is None
    assert node.replica().machine.view().get(b"d" + key) is not None, "sweeps pass it"
    node.finish(attempt)
    assert node.reply(get).code == Status.NOT_FOUND


@pytest.mark.parametrize("is_decided", [True, False])
def test_shards_resolve_abandoned_transactions_despite_late_messages(node, is_decided):
    home_key, key, attempt = new_key(0), new_key(), node.attempt(has_home=True)
    decide = node.decide_of(attempt, home_key, node.prepare(attempt, puts(key)).vote)
    if is_decided:
        assert node.decide(decide).kind == Verdict.COMMITTED
    node.cluster.wait(1_300)
    expected = b"2" if is_decided else b""
    assert node.ask(pb.GET, key=key).value == expected
    assert node.decide(decide).kind == (Verdict.COMMITTED if is_decided else Verdict.STALE)
    assert node.ask(pb.GET, 0, key=home_key).value == expected
    node.ask(pb.PUT, key=key, value=b"later")
    assert node.prepare(attempt, puts(key)).kind == Verdict.PREPARED
    node.cluster.wait(1_300)
    assert node.ask(pb.GET, key=key).value == b"later"


@pytest.mark.parametrize("delay", ["renewal", "stall"])
def test_recovery_can_be_postponed(node, delay):
    attempt = node.attempt(has_home=True)
    node.prepare(attempt, puts(new_key()))
    node.cluster.wait(200)
    if delay == "renewal":
        assert node.ask(pb.RENEW_PART, value=b"short").code == Status.INVALID_ARGUMENT
        assert node.ask(pb.RENEW_PART, value=attempt.id, ttl_ms=800).code == Status.OK
    else:
        node.process.pause()
    node.cluster.wait(1_000)
    node.process.resume()
    node.cluster.wait(400)
    assert node.replica().ledger().part_of(attempt.id)
    node.cluster.wait(700)
    assert not node.replica().ledger().parts


def test_a_decide_that_is_declined_can_never_commit(node):
    decide = node.decide_of(node.attempt(has_home=True), new_key(0))
    node.process.handler._shards.replicas.hold(node.replica(0), RESHAPING, node.process.now_ms)
    assert node.decide(decide).is_held
    node.replica(0).holds.end(RESHAPING)
    assert node.decide(decide).kind == Verdict.STALE


def test_blocked_keys_are_reported(node):
    key, attempt = new_key(), node.attempt()
    node.prepare(attempt, puts(key))
    node.cluster.wait(5_300)
    (notice,) = [one.text for one in node.process.backend.notices.now() if one.kind == "keys-blocked"]
    assert f"keys of table default in shard-1, such as '{key.decode()}', are locked" in notice
    node.finish(attempt)
    assert node.process.backend.recovery.notice() == ""


def test_retry_gets_the_first_answer_and_writes_nothing(node):
    keys, request_id = (new_key(0), new_key()), f"flotta:{node.cluster.world.world.wall_ms}:repeat"
    txn = puts(*keys)
    txn.compares.extend(Compare(key=key, target=Compare.VERSION) for key in keys)
    assert commit(node, ("", txn), request_id=request_id).succeeded
    node.ask(pb.DELETE, key=keys[1])
    assert commit(node, ("", txn), request_id=request_id).succeeded
    assert node.ask(pb.GET, key=keys[1]).code == Status.NOT_FOUND
    refused = commit(node, ("", txn))
    assert (refused.status.code, refused.succeeded) == (Status.OK, False)


def test_scanned_range_is_compared_along_with_other_tables_keys(node):
    create = tables_pb2.CreateTableRequest(name="one", num_shards=1, replication_factor=1)
    node.cluster.call(TablesStub, "Create", create)
    assert commit(node, ("", puts(new_key())), ("one", RANGE)).succeeded
    assert commit(node, ("", puts(new_key())), ("one", puts(b"ab"))).succeeded
    assert not commit(node, ("", puts(new_key())), ("one", RANGE)).succeeded


@pytest.mark.parametrize(
    ("other", "code", "text"),
    [
        (("missing", puts(b"k")), Status.NO_TABLE, "missing"),
        (("ns/app", puts(b"k")), Status.INVALID_ARGUMENT, "table"),
        (("default", puts(b"k")), Status.INVALID_ARGUMENT, "default twice"),
        (("one", Txn(success=[{"add": {"key": b"k"}}])), Status.INVALID_ARGUMENT, "a bounded_add or a delete of one"),
        (("one", puts(*[b"k"] * 10_000)), Status.INVALID_ARGUMENT, "the limit is 10000"),
        (("one", puts(*[b"k"] * 5, value=bytes(900_000))), Status.PAYLOAD_TOO_LARGE, "4194304"),
    ],
)
def test_bad_input_is_refused_before_anything_is_logged(node, other, code, text):
    before = [node.replica(index).ledger().last_revision for index in (0, 1)]
    status = commit(node, ("", puts(new_key(0), new_key())), other).status
    assert status.code == code and text in status.message
    assert [node.replica(index).ledger().last_revision for index in (0, 1)] == before


def test_scan_without_rows_and_untimed_request_id_are_refused(node):
    assert "scanned rows, which its request must list" in commit(node, ("", RANGE)).status.message
    status = commit(node, ("", puts(new_key(0), new_key())), request_id="mine").status
    assert status.code == Status.INVALID_ARGUMENT and "flotta:<milliseconds>" in status.message
    assert not node.replica().ledger().parts


def test_a_gateway_in_doubt_leaves_the_parts_to_the_home(node, monkeypatch):
    def lose_verdicts(parts, replica, entries, answer, outcomes):
        pairs = zip(entries, outcomes, strict=True)
        done(parts, replica, entries, answer, [Unknown("") if e.request.request_id else one for e, one in pairs])

    done, home_key, key = PartRequests._done, new_key(0), new_key()
    monkeypatch.setattr(PartRequests, "_done", lose_verdicts)
    too_many = [home_key] * (SIMPLE_TXN_ITEMS_MAX + 1)  # so no lane takes it
    request = CrossShardRequest(tables=[{"txn": puts(*too_many, key)}])
    assert node.cluster.call(CrossShardStub, "Commit", request, timeout=0.4).status.code == Status.TIMEOUT
    node.cluster.wait(1_300)
    assert (node.ask(pb.GET, 0, key=home_key).value, node.ask(pb.GET, key=key).value) == (b"2", b"2")


def test_snapshot_reopens_if_a_transaction_lands_between_its_views(node, monkeypatch):
    """The hold of shard-0 ends while the view of shard-1 waits for a part. Then a transaction commits in both."""
    monkeypatch.setattr("flotta_storage.replicas.holds.HOLD_MS", 0)
    home_key, key, attempt = new_key(0), new_key(), node.attempt(has_home=True)
    decide = node.decide_of(attempt, home_key, node.prepare(attempt, puts(key)).vote)
    opening = node.cluster.begin(SnapshotsStub(node.cluster.channel()).Open(txn_pb2.OpenRequest(), timeout=5))
    node.cluster.wait(100)
    node.finish(attempt, *node.decide(decide).decision.votes)
    node.cluster.wait(300)
    scan = txn_pb2.ScanRequest(snapshot=opening.result().snapshot, scan={"start": home_key})
    assert [row.key for row in node.cluster.call(SnapshotsStub, "Scan", scan).entries] == [home_key, key]


@pytest.mark.parametrize("num_shards", [4, 1])
def test_a_split_and_a_merge_wait_for_an_open_part(num_shards):
    with small_cluster(shards=2) as cluster:
        node = Node(cluster)
        keys, attempt = [new_key() for _ in range(6)], node.attempt()
        vote = node.prepare(attempt, puts(*keys)).vote
        operator = OperatorStub(cluster.channel(cluster.world.coordinators[0].address, TOKEN))
        request = operator_pb2.SetShardCountRequest(table="default", num_shards=num_shards)
        assert cluster.run(operator.SetShardCount(request, timeout=5, metadata=token_metadata(TOKEN))).success
        cluster.wait(8_000)
        if num_shards == 1:
            assert not node.process.model.shard("shard-1").sealing, "the merge can still be cancelled"
            node.process.loop.create_task(node.process.backend.host.propose(vote.group, seal_payload(0), 500))
            cluster.wait(100)
        assert (node.replica().state().shard_count, node.replica().state().sealed) == (2, False)
        node.finish(attempt, vote)
        cluster.wait(10_000)
        assert len(cluster.world.map_rules.newest.shards) == num_shards
        assert [cluster.call(KvGatewayStub, "Get", GetRequest(key=key)).kv.value for key in keys] == [b"2"] * 6
