"""Commits with index queries, combined with other features: early answers, queues, resharding, older releases,
permissions and mirrors."""

import pytest
from flotta_cluster.hashing import shard_index
from flotta_cluster.requests.request_kinds import KINDS
from flotta_cluster.requests.row_digest import digest_of_rows
from flotta_gateway.cross_shard.part_sender import PartSender
from flotta_proto.flotta import access_pb2, indexes_pb2, tables_pb2
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.flotta.cross_shard_pb2 import Attempt, Finish, IndexCompare, Prepare, Verdict
from flotta_proto.flotta.indexes_pb2_grpc import IndexesStub
from flotta_proto.flotta.operator_pb2 import SetShardCountRequest
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_proto.flotta.queues_pb2 import TakeRequest
from flotta_proto.flotta.queues_pb2_grpc import QueuesStub
from flotta_proto.flotta.tables_pb2_grpc import TablesStub
from flotta_proto.flotta.txn_pb2 import CommitRequest, CrossShardRequest, IndexRead, Txn
from flotta_proto.flotta.txn_pb2_grpc import CrossShardStub, TransactionsStub
from flotta_proto.kvdb.gateway_pb2 import GetRequest, PutRequest, Status
from flotta_proto.kvdb.gateway_pb2_grpc import KvGatewayStub
from flotta_runtime.security.method_access import token_metadata
from flotta_sim.rpc import TOKEN
from flotta_storage.cross_shard.rivals import WAIT_MS

from tests.harness.queues.queue_steps import enqueue, job, lease
from tests.simulation.calm_cluster import small_cluster
from tests.simulation.calm_site import CalmSite
from tests.simulation.security.credential_users import Users
from tests.simulation.transactions.cross_shard_steps import (
    ABSENT_HOME,
    NUMBERS,
    Node,
    create,
    keep_parts_open,
    new_key,
    puts,
    request_at,
    value_in,
)

pytestmark = pytest.mark.slow

BLUE = b'{"room": "blue"}'
RED = b'{"room": "red"}'


@pytest.fixture
def node():
    with small_cluster(shards=2) as cluster:
        yield Node(cluster)


def blue_query(node, table="default"):
    """Builds an index, and returns a query of it that has found no blue room."""
    index = {"name": "by_room", "fields": [{"path": "room", "type": "STR"}]}
    node.cluster.call(IndexesStub, "Create", indexes_pb2.CreateIndexRequest(table=table, index=index))
    node.cluster.wait(3_000)
    (status,) = node.cluster.call(IndexesStub, "List", indexes_pb2.ListIndexesRequest(table=table)).indexes
    assert status.index.ready
    return IndexRead(index_id=status.index.id, index="by_room", start=b"s:blue#", end=b"s:blue$")


def request_of(node, query, txn=None, table="default", *others, **fields):
    context = {"request_id": f"flotta:{node.cluster.world.world.wall_ms}:{next(NUMBERS)}"}
    return CrossShardRequest(tables=[{"name": table, "txn": txn, "queries": [query]}, *others], ctx=context, **fields)


def send(node, request, **options):
    return node.cluster.call(CrossShardStub, "Commit", request, **options)


def begin(node, request, method="Commit"):
    return node.cluster.begin(getattr(CrossShardStub(node.cluster.channel()), method)(request, timeout=20))


def put(node, key, value=BLUE):
    return node.cluster.call(KvGatewayStub, "Put", PutRequest(key=key, value=value), timeout=0.5)


def reshard(node, num_shards):
    operator = OperatorStub(node.cluster.channel(node.cluster.world.coordinators[0].address, TOKEN))
    request = SetShardCountRequest(table="default", num_shards=num_shards)
    assert node.cluster.run(operator.SetShardCount(request, timeout=5, metadata=token_metadata(TOKEN))).success


def shard_count(node):
    return len(node.cluster.world.map_rules.newest.shards)


def test_an_open_lane_acknowledges_no_put_behind_a_prepare(node, monkeypatch):
    query = blue_query(node)
    keep_parts_open(monkeypatch)
    assert [put(node, new_key(), b"{}").status.code for _ in range(2)] == [Status.OK] * 2
    assert send(node, request_of(node, query, puts(new_key(0)))).succeeded
    key = new_key()
    assert put(node, key).status.message.endswith("which waits for shard-0")
    assert node.cluster.call(KvGatewayStub, "Get", GetRequest(key=key)).status.code == Status.NOT_FOUND
    assert put(node, new_key(0)).status.code == Status.OK, "the home has no lock"
    assert put(node, new_key(), RED).status.code == Status.OK
    monkeypatch.undo()
    node.cluster.wait(3_000)
    assert put(node, key).status.code == Status.OK


def lock_room(node, index_id, room):
    """Opens a part that has queried the room, and whose home never answers."""
    prepare = node.prepare_of(node.attempt(), Txn())
    prepare.queries.add(index_id=index_id, start=b"s:%b#" % room, end=b"s:%b$" % room, digest=digest_of_rows([]))
    assert Verdict.FromString(node.ask(pb.PREPARE_QUERIED, 1, prepare).value).kind == Verdict.PREPARED
    return prepare.attempt


@pytest.mark.parametrize("kind", [pb.PUT, pb.TXN], ids=pb.OperationKind.Name)
@pytest.mark.parametrize("lock", ["key", "range"])
def test_a_waiting_write_and_queries_of_other_ranges_do_not_delay_each_other(node, kind, lock):
    index_id = blue_query(node).index_id
    key = new_key()
    lock_room(node, index_id, b"blue")
    if lock == "key":
        rival = node.attempt()
        node.prepare(rival, puts(key))
    else:
        rival = lock_room(node, index_id, b"red")
    value = RED if kind == pb.PUT else puts(key, value=RED).SerializeToString()
    write = node.send(kind, key=key, value=value)
    assert node.reply(write) is None
    lock_room(node, index_id, b"green")
    node.finish(rival)
    assert node.reply(write).code == Status.OK


def test_a_function_that_waits_for_a_key_does_not_wait_for_queries(node):
    lock_room(node, blue_query(node).index_id, b"blue")
    key = new_key()
    put(node, key, b"5")
    rival = node.attempt()
    node.prepare(rival, puts(key))
    call = node.send(pb.CALL, **request_at(node, pb.CALL, key))
    assert node.reply(call) is None
    node.finish(rival)
    assert node.reply(call).code == Status.OK


def open_rival_parts(node, query):
    """Two attempts that write in different homes, each prepared in the other's. Returns their decides, oldest first."""
    compare = IndexCompare(index_id=query.index_id, start=query.start, end=query.end, digest=digest_of_rows([]))
    decides = []
    for index in (0, 1):
        home, other = node.replica(index), node.replica(1 - index)
        attempt = Attempt(id=b"%016d" % next(NUMBERS), home_group=home.group, map_version=ABSENT_HOME)
        prepare = Prepare(attempt=attempt, group=other.group, epoch=other.state().epoch, queries=[compare])
        vote = Verdict.FromString(node.ask(pb.PREPARE_QUERIED, 1 - index, prepare).value).vote
        decide = node.decide_of(attempt, new_key(index), vote, index=index)
        decide.txn.success[0].put.value = BLUE
        decide.queries.append(compare)
        decides.append(decide)
    return decides


def test_of_two_rivals_in_different_homes_the_older_wins(node):
    older, younger = open_rival_parts(node, blue_query(node))
    calls = [node.send(pb.DECIDE_QUERIED, index, decide) for index, decide in enumerate((older, younger))]
    assert node.reply(calls[1]).locked and node.reply(calls[0], 0) is None
    node.send(pb.FINISH, 0, Finish(attempt_id=younger.attempt.id))
    node.send(pb.RESERVE, 0, older.txn, ticket=1, hold_ms=1_000)  # the loser queues at once
    assert Verdict.FromString(node.reply(calls[0]).value).kind == Verdict.COMMITTED
    assert node.process.handler._shards.budget.requests == 0


def test_the_older_rival_waits_only_briefly_for_a_silent_gateway(node):
    older, _ = open_rival_parts(node, blue_query(node))
    assert node.reply(node.send(pb.DECIDE_QUERIED, 0, older), WAIT_MS + 150).locked
    assert node.process.handler._shards.budget.requests == 0


def test_a_reserved_query_delays_only_writers_of_its_range(node):
    blue = blue_query(node)
    red = IndexRead(index_id=blue.index_id, index="by_room", start=b"s:red#", end=b"s:red$")
    reservation = request_of(node, blue, puts(new_key(0), value=BLUE), ticket=7, hold_ms=1_000)
    assert node.cluster.call(CrossShardStub, "Reserve", reservation).status.code == Status.OK
    kv = KvGatewayStub(node.cluster.channel())
    rival = node.cluster.begin(kv.Put(PutRequest(key=new_key(), value=BLUE), timeout=5))
    booking = send(node, request_of(node, red, puts(new_key(0), value=RED)))
    assert booking.succeeded and not booking.queued
    assert put(node, new_key(), RED).status.code == Status.OK
    assert not rival.done()
    assert send(node, reservation).succeeded
    node.cluster.wait(200)
    assert rival.result().status.code == Status.OK


def test_a_take_does_not_wait_for_the_lock_of_a_query(node, monkeypatch):
    cluster = node.cluster
    cluster.call(TablesStub, "CreateWithTags", tables_pb2.CreateTableRequest(name="queues", num_shards=1))
    query = blue_query(node, "queues")
    jobs = CommitRequest(table="queues", txn={"success": [lease("a"), *enqueue(job(1))]})
    assert cluster.call(TransactionsStub, "Commit", jobs).succeeded
    keep_parts_open(monkeypatch)
    tables = [{"txn": puts(new_key())}, {"name": "queues", "queries": [query]}]
    assert send(node, CrossShardRequest(tables=tables)).succeeded
    request = TakeRequest(queue="mail", consumer="a", jobs_max=1, wait_ms=9_000)
    take = cluster.begin(QueuesStub(cluster.channel()).Take(request, timeout=10))
    cluster.wait(500)
    assert take.done()
    monkeypatch.undo()
    cluster.wait(3_000)
    assert [taken.id for taken in take.result().jobs] == [job(1)]


def test_a_query_with_a_tag_decides_in_its_shard_and_locks_no_other(node, monkeypatch):
    node.cluster.call(TablesStub, "CreateWithTags", tables_pb2.CreateTableRequest(name="hotels", num_shards=4))
    query = blue_query(node, "hotels")
    query.tag = b"ritz"
    keep_parts_open(monkeypatch)
    assert send(node, request_of(node, query, None, "hotels", {"txn": puts(new_key())})).succeeded
    table_id = next(table_id for table_id in node.cluster.world.map_rules.newest.tables if table_id != "default")
    ledgers = [node.process.table.of_shard(f"{table_id}-{index}").ledger() for index in range(4)]
    assert [ledger.decisions for ledger in ledgers] == [index == shard_index(b"ritz", 4) for index in range(4)]
    assert not any(ledger.parts for ledger in ledgers)


@pytest.mark.parametrize("num_shards", [4, 1], ids=["split", "merge"])
def test_queries_are_checked_through_a_split_or_merge(node, num_shards):
    """Meanwhile, shards store entries of rows that they do not own."""
    outdated = blue_query(node)
    keys = [b"a%d" % number for number in range(8)]
    versions = [put(node, key).version for key in keys]
    current = IndexRead(keys=keys, versions=versions)
    current.MergeFrom(outdated)
    outdated.MergeFrom(IndexRead(keys=keys[1:], versions=versions[1:]))
    reshard(node, num_shards)
    calls = []
    for _ in range(20):
        calls += [begin(node, request_of(node, query, puts(new_key(), value=b"{}"))) for query in (current, outdated)]
        node.cluster.wait(200)
    node.cluster.wait(5_000)
    assert shard_count(node) == num_shards
    assert [(call.result().status.code, call.result().succeeded) for call in calls] == [
        (Status.OK, True),
        (Status.OK, False),
    ] * 20


@pytest.mark.parametrize("num_shards", [4, 1], ids=["split", "merge"])
def test_a_lock_outlasts_the_start_of_a_split_or_merge(node, monkeypatch, num_shards):
    query = blue_query(node)
    keep_parts_open(monkeypatch)
    assert send(node, request_of(node, query, puts(new_key(0)))).succeeded
    reshard(node, num_shards)
    node.cluster.wait(3_000)
    key = new_key()
    assert put(node, key).status.code != Status.OK
    monkeypatch.undo()
    node.cluster.wait(8_000)
    assert (shard_count(node), value_in(node, "default", key)) == (num_shards, b"")
    assert put(node, key).status.code == Status.OK


def test_a_retry_gets_its_commit_although_its_own_row_is_in_the_range(node):
    request = request_of(node, blue_query(node), puts(new_key(), value=BLUE))
    assert send(node, request).succeeded
    assert send(node, request).succeeded
    request.tables[0].queries[0].end = b"s:c"
    assert "already used with a different payload" in send(node, request).status.message


def test_reservations_queue_only_if_their_queries_overlap(node):
    blue = blue_query(node)
    red = IndexRead(index_id=blue.index_id, index="by_room", start=b"s:red#", end=b"s:red$")
    up_to_green = IndexRead(index_id=blue.index_id, index="by_room", start=b"s:", end=b"s:green")
    calls = []
    for ticket, query in enumerate((blue, red, up_to_green), start=1):
        request = request_of(node, query, puts(new_key(), value=b"{}"), ticket=ticket, hold_ms=1_000)
        calls.append(begin(node, request, "Reserve"))
        node.cluster.wait(200)
    assert [call.done() for call in calls] == [True, True, False]
    node.cluster.wait(1_000)
    assert {call.result().status.code for call in calls} == {Status.OK}


def test_crowds_that_write_into_each_others_range_finish():
    """Transactions with disjoint queries reserve concurrently, so their reservations can form a cycle."""
    with small_cluster(shards=8) as cluster:
        node = Node(cluster)
        blue = blue_query(node)
        red = IndexRead(index_id=blue.index_id, index="by_room", start=b"s:red#", end=b"s:red$")
        calls = []
        for number in range(16):
            calls.append(begin(node, request_of(node, blue, puts(b"r%d" % number, value=RED))))
            calls.append(begin(node, request_of(node, red, puts(b"b%d" % number, value=BLUE))))
        cluster.wait(3_000)
        assert {call.result().status.code for call in calls} == {Status.OK}
        outcomes = [call.result().succeeded for call in calls]
        assert outcomes in ([True, False] * 16, [False, True] * 16)


def test_losers_of_a_race_do_not_queue(monkeypatch):
    async def counting(sender, kind, asked, *others, **options):
        reserved.extend(part.group for part, _ in asked if kind == pb.RESERVE)
        return await ask(sender, kind, asked, *others, **options)

    ask = PartSender.ask
    reserved = []
    monkeypatch.setattr(PartSender, "ask", counting)
    with small_cluster(shards=8) as cluster:
        node = Node(cluster)
        query = blue_query(node)
        calls = []
        for number in range(32):
            query.end += b"$"  # the gateway lets only commits with equal ranges wait for each other
            calls.append(begin(node, request_of(node, query, puts(b"b%d" % number, value=BLUE))))
        cluster.wait(2_000)
        assert {call.result().status.code for call in calls} == {Status.OK}
        assert sum(call.result().succeeded for call in calls) == 1
        assert len(reserved) <= 2 * 8, "more than two commits have reserved all shards"
        assert not node.process.handler._shards.parking.reservations


def race(node, *requests):
    """Whether each of these concurrent commits succeeds, and the number of log entries that they need."""
    before = sum(node.replica(index).applied_revision() for index in (0, 1))
    calls = [begin(node, request) for request in requests]
    node.cluster.wait(1_000)
    assert {call.result().status.code for call in calls} == {Status.OK}
    after = sum(node.replica(index).applied_revision() for index in (0, 1))
    return [call.result().succeeded for call in calls], after - before


def test_commits_that_add_to_one_range_take_turns_at_the_gateway(node):
    query = blue_query(node)

    def booking(index, value=BLUE):
        return request_of(node, query, puts(new_key(index), value=value))

    assert race(node, booking(0, RED), booking(1, RED))[0] == [True, True], "rows outside the range conflict with none"
    failing = booking(0)
    failing.tables[0].txn.compares.add(key=new_key(0), target="VERSION", version=1)
    green = IndexRead(index_id=query.index_id, index="by_room", start=b"s:green#", end=b"s:green$")
    winner = request_of(node, green, puts(new_key(0), value=b'{"room": "green"}'))
    assert race(node, winner, winner)[0] == [True, True], "a repeated request gets its own commit"
    assert race(node, failing, booking(1, RED))[0] == [False, True], "a rival that fails outdates nothing"
    # The winner needs a prepare, a decide and a finish, and each loser only the record of its conflict.
    assert race(node, booking(0), booking(1), booking(1)) == ([True, False, False], 3 + 2)


def test_a_stuck_part_outside_the_range_delays_no_reservation(node):
    query = blue_query(node)
    node.prepare(node.attempt(), puts(new_key(), value=b'{"room": "red"}'))
    node.cluster.wait(2_500)
    request = request_of(node, query, puts(new_key(0), value=BLUE), ticket=7, hold_ms=1_000)
    assert node.cluster.call(CrossShardStub, "Reserve", request).status.code == Status.OK
    assert send(node, request).succeeded


def test_put_unless_needs_its_key_in_the_same_shard(node):
    keys = [new_key(0), new_key(1)]
    steps = [{"put_unless": {"key": key, "value": BLUE, "unless_key": keys[1]}} for key in keys]
    response = node.cluster.call(CrossShardStub, "Commit", CrossShardRequest(tables=[{"txn": {"success": steps}}]))
    assert response.status.code == Status.INVALID_ARGUMENT and "unless_key" in response.status.message
    assert [value_in(node, "default", key) for key in keys] == [b"", b""]


@pytest.mark.parametrize("kind", [pb.PREPARE_QUERIED, pb.DECIDE_QUERIED], ids=pb.OperationKind.Name)
def test_an_older_leader_is_named(node, monkeypatch, kind):
    query = blue_query(node)
    older_kinds = {known: row for known, row in KINDS.items() if known != kind}
    monkeypatch.setattr("flotta_storage.serving.request_handler.KINDS", older_kinds)
    key = new_key(0)
    status = send(node, request_of(node, query, puts(key))).status
    assert status.code == Status.PRECONDITION_FAILED
    assert status.message.endswith("runs a release without queries in transactions: upgrade it first")
    assert put(node, new_key()).status.code == Status.OK
    assert value_in(node, "default", key) == b""


def test_a_query_needs_read_on_its_table_even_if_that_decides(node):
    create(node, "rooms")
    request = request_of(node, blue_query(node, "rooms"), None, "rooms", {"txn": puts(new_key())})
    users = Users(node.cluster)
    users.create("app")
    users.grant("app", access_pb2.WRITE, table="default")
    users.grant("anonymous", access_pb2.NONE, scope=access_pb2.ALL_TABLES)
    status = users.call("app", CrossShardStub, "Commit", request).status
    assert (status.code, status.message) == (Status.PERMISSION_DENIED, "credential app lacks read on table rooms")
    users.grant("app", access_pb2.READ, table="rooms")
    assert users.call("app", CrossShardStub, "Commit", request).succeeded


def test_a_mirror_refuses_and_a_moved_table_records_no_request_id(node):
    create(node, "rooms")
    query = blue_query(node, "rooms")
    site = CalmSite(node.cluster, "rooms")
    at_mirror = send(node, request_of(node, query, None, "rooms"), address=site.world.gateways[0].address)
    assert "table rooms is a mirror" in at_mirror.status.message
    node.cluster.run(site.promote("rooms"))
    node.cluster.world.pass_until(lambda: "" if site.is_promoted("rooms") else "rooms", "not promoted")
    key = new_key()
    refused = send(node, request_of(node, query, None, "rooms", {"txn": puts(key)}))
    assert (refused.status.message, value_in(node, "default", key)) == ("table rooms is read-only", b"")


def test_invalid_queries_are_refused_by_field(node):
    for fields, problem in [
        ({"start": b"b", "end": b"a"}, "a start in queries comes after its end"),
        ({"end": b"x" * 2_049}, "an end in queries is 2049 bytes"),
        ({"tag": b"x" * 1_023}, "a tag in queries is 1023 bytes"),
        ({"keys": [b"x" * 1_025], "versions": [1]}, "a key in queries is 1025 bytes"),
        ({"keys": [b"x"]}, "one version for each key"),
        ({"keys": [b"x"] * 10_001}, "queries have 10001 rows; the limit is 10000"),
    ]:
        status = send(node, request_of(node, IndexRead(**fields))).status
        assert status.code == Status.INVALID_ARGUMENT and problem in status.message


def test_a_node_logs_queries_only_under_their_own_kinds(node):
    prepare = node.prepare_of(node.attempt(), Txn())
    assert "must have queries" in node.ask(pb.PREPARE_QUERIED, 1, prepare).message
    prepare.queries.add(index_id=1, digest=bytes(16))
    assert "no other kind may" in node.ask(pb.PREPARE, 1, prepare).message
