"""Contended transactions: locks are not conflicts, reservations order them, and a stuck key delays no other."""

import pytest
from flotta_cluster.requests.row_digest import digest_of_rows
from flotta_cluster.requests.txn_checks import HOLD_MS_MAX
from flotta_consensus.api import Unknown
from flotta_gateway.cross_shard import counter_writers
from flotta_gateway.cross_shard.attempt_driver import AttemptDriver
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.flotta.cross_shard_pb2 import Verdict
from flotta_proto.flotta.operator_pb2 import SetShardCountRequest
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_proto.flotta.txn_pb2 import Compare, CrossShardRequest, Txn
from flotta_proto.flotta.txn_pb2_grpc import CrossShardStub
from flotta_proto.kvdb.gateway_pb2 import EVENTUAL, PutRequest, Status
from flotta_proto.kvdb.gateway_pb2_grpc import KvGatewayStub
from flotta_runtime.security.method_access import token_metadata
from flotta_sim.rpc import TOKEN
from flotta_storage.core.index_catalog import IndexSpec

from tests.simulation.calm_cluster import small_cluster
from tests.simulation.transactions.cross_shard_steps import NUMBERS, Node, commit, create, new_key, puts

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def node():
    with small_cluster(shards=2) as cluster:
        node = Node(cluster)
        assert commit(node, ("", puts(new_key(0), new_key()))).succeeded
        yield node
        cluster.wait(2_500)
        shards = node.process.handler._shards
        assert (shards.budget.requests, len(shards.parking), shards.parking.reservations) == (0, 0, {})


def reads(key, version=0):
    return Txn(compares=[Compare(key=key, target=Compare.VERSION, version=version)])


def begin(node, txn, method="Commit", timeout=5, **fields):
    context = {"request_id": f"flotta:{node.cluster.world.world.wall_ms}:{next(NUMBERS)}"}
    request = CrossShardRequest(tables=[{"name": "default", "txn": txn}], ctx=context, **fields)
    return node.cluster.begin(getattr(CrossShardStub(node.cluster.channel()), method)(request, timeout=timeout))


def reserve(node, txn, hold_ms=HOLD_MS_MAX, ticket=0):
    ticket = ticket or 1 + next(NUMBERS)
    return ticket, node.send(pb.RESERVE, message=txn, ticket=ticket, hold_ms=hold_ms)


@pytest.mark.parametrize("is_home", [True, False])
def test_commit_waits_for_a_lock_and_holds_none_meanwhile(node, is_home):
    locked, other, attempt = new_key(), new_key(0), node.attempt()
    node.prepare(attempt, puts(locked))
    fence = node.replica().ledger().fence
    call = begin(node, puts(locked, other) if is_home else puts(other, locked))
    node.cluster.wait(600)
    assert not call.done() and node.ask(pb.GET, 0, key=other).code == Status.NOT_FOUND
    assert node.replica().ledger().fence <= fence + 1, "only the first use of a home aborts other attempts"
    node.finish(attempt)
    node.cluster.wait(60)
    assert call.result().succeeded


def test_commit_with_stale_reads_does_not_queue(node):
    stale, reserved = new_key(0), new_key()
    node.ask(pb.PUT, 0, key=stale, value=b"newer")
    ticket, _ = reserve(node, puts(reserved))
    call = begin(node, Txn(compares=reads(stale).compares, success=puts(reserved).success))
    node.cluster.wait(300)
    reserve(node, puts(reserved), 0, ticket)
    assert (call.result().status.code, call.result().succeeded) == (Status.OK, False)


def test_duplicate_of_an_earlier_attempt_does_not_hide_stale_reads():
    """The value may come from the stale read, so the function must run again."""
    with small_cluster(shards=2) as cluster:
        node, stale, email = Node(cluster), new_key(0), b'{"email": "x"}'
        create(node, "home")
        node.set_indexes(IndexSpec(1, "email", True, (("email", 1, b""),)))
        node.ask(pb.PUT, key=new_key(), value=email)
        node.ask(pb.PUT, 0, key=stale, value=b"newer")
        node.ask(pb.RESERVE, 0, puts(stale), ticket=1, hold_ms=HOLD_MS_MAX)
        txn = Txn(compares=reads(stale).compares, success=puts(stale, new_key(), value=email).success)
        response = commit(node, ("home", puts(b"k")), ("", txn))
        assert (response.status.message, response.status.code, response.succeeded) == ("", Status.OK, False)


@pytest.mark.parametrize("rival", [reads, puts])
def test_lock_is_no_conflict_for_reads_that_still_hold(node, rival):
    key, attempt = new_key(), node.attempt()
    node.prepare(attempt, rival(key))
    call = begin(node, Txn(compares=reads(key).compares, success=puts(key, new_key(0)).success))
    node.cluster.wait(600)
    assert not call.done()
    node.finish(attempt)
    node.cluster.wait(60)
    assert call.result().succeeded


def test_reservation_outlasts_the_wait_at_a_later_shard(node):
    first, second = sorted((0, 1), key=lambda index: node.replica(index).group)
    keys = [new_key(first), new_key(second)]
    node.send(pb.RESERVE, second, puts(keys[1]), ticket=5, hold_ms=600)
    node.cluster.wait(20)
    call = begin(node, puts(*keys), "Reserve", ticket=7, hold_ms=200)
    node.cluster.wait(20)
    rival = node.send(pb.RESERVE, first, puts(keys[0]), ticket=9, hold_ms=1)
    assert node.reply(rival, 700) is None and call.result().queued
    assert node.reply(rival, 500).code == Status.OK


def test_conflict_that_cannot_be_recorded_leaves_no_doubt(node, monkeypatch):
    def time_out_at_home(self, group, payloads, done, timeout_ms, *plan):
        if group == node.replica(0).group:
            node.process.loop.call_later(timeout_ms / 1000, done, [Unknown("timeout")] * len(payloads))
        else:
            propose(self, group, payloads, done, timeout_ms, *plan)

    stale, home = new_key(), new_key(0)
    node.ask(pb.PUT, key=stale, value=b"newer")
    assert commit(node, ("", puts(new_key(0), new_key()))).succeeded
    reserve(node, puts(stale))
    node.cluster.wait(20)
    groups = type(node.process.handler._shards.groups)
    propose = groups.propose_many_with
    monkeypatch.setattr(groups, "propose_many_with", time_out_at_home)
    txn = Txn(compares=[*reads(home).compares, *reads(stale).compares], success=puts(home).success)
    call = begin(node, txn, timeout=None)  # this fixture's gateway checks deadlines too rarely to answer before one
    node.cluster.wait(5_500)
    assert call.result().status.code == Status.UNAVAILABLE


def test_blind_writes_in_opposite_orders_all_commit(node):
    keys = [new_key(0), new_key()]
    calls = [begin(node, puts(*keys[:: 1 if number % 2 else -1], value=b"%d" % number)) for number in range(20)]
    node.cluster.wait(1_000)
    assert all(call.result().succeeded for call in calls)
    assert node.ask(pb.GET, 0, key=keys[0]).value == node.ask(pb.GET, key=keys[1]).value


def begin_adds(node, *keys, home=0, timeout=5):
    """The idempotency key selects the home, and leaves the first attempt to Python."""
    txn = Txn(success=[{"bounded_add": {"key": key, "number": 1}} for key in keys])
    return begin(node, txn, "CommitKeyed", timeout, idempotency_key=new_key(home).decode())


@pytest.fixture
def attempts(node, monkeypatch):
    """Grows by one item with each attempt in Python."""
    for home in (0, 1):  # the first use of a home takes an attempt of its own
        begin_adds(node, new_key(1 - home), home=home)
        node.cluster.wait(100)
    made, run = [], AttemptDriver.run

    def counted(driver, *arguments, **options):
        made.append(driver)
        return run(driver, *arguments, **options)

    monkeypatch.setattr(AttemptDriver, "run", counted)
    return made


@pytest.mark.parametrize("homes", [(0,), (0, 1)], ids=["one home", "two homes"])
def test_adds_to_hot_counters_take_one_attempt_each(node, attempts, homes):
    keys = [new_key(0), new_key()]
    calls = [begin_adds(node, *keys, home=homes[number % len(homes)]) for number in range(16)]
    node.cluster.wait(1_000)
    assert all(call.result().succeeded for call in calls)
    assert (len(attempts), node.ask(pb.GET, key=keys[1]).value) == (16, b"16")


def test_adds_beyond_the_bound_of_their_queue_still_commit(node, attempts, monkeypatch):
    monkeypatch.setattr(counter_writers, "QUEUED_MAX", 2)
    key = new_key()
    calls = [begin_adds(node, key) for _ in range(8)]
    node.cluster.wait(1_000)
    assert all(call.result().succeeded for call in calls)
    assert len(attempts) > 8 and node.ask(pb.GET, key=key).value == b"8"


def test_turn_at_a_counter_expires(node, attempts):
    key, attempt = new_key(), node.attempt()
    node.prepare(attempt, puts(key))
    calls = [begin_adds(node, key) for _ in range(2)]
    counts = []
    for _ in range(2):
        node.cluster.wait(counter_writers.TURN_MS * 2 // 3)
        counts.append(len(attempts))
    node.finish(attempt)
    node.cluster.wait(1_000)
    assert counts == [1, 2] and all(call.result().succeeded for call in calls)


@pytest.mark.parametrize(("locked_ms", "delay_ms"), [(0, 4_000), (3_000, 500)], ids=["new lock", "stuck lock"])
def test_adds_behind_a_lasting_lock_free_their_other_counters(node, locked_ms, delay_ms):
    locked, shared, attempt = new_key(), new_key(), node.attempt()
    node.prepare(attempt, puts(locked))
    node.cluster.wait(locked_ms)
    blocked = [begin_adds(node, locked, shared, timeout=20) for _ in range(6)]
    node.cluster.wait(20)
    healthy = begin_adds(node, shared, timeout=20)
    node.cluster.wait(delay_ms)
    was_delayed = not healthy.done()
    node.finish(attempt)
    node.cluster.wait(3_000)
    assert not was_delayed and all(call.result().succeeded for call in (healthy, *blocked))
    assert node.ask(pb.GET, key=shared).value == b"7"


def test_queued_commits_in_opposite_orders_do_not_deadlock(node):
    keys = [new_key(0), new_key()]
    calls = [begin(node, puts(*keys[::step]), "Reserve", ticket=2 + step, hold_ms=HOLD_MS_MAX) for step in (1, -1)]
    node.cluster.wait(100)
    (winner,) = [ticket for ticket, call in zip((3, 1), calls, strict=True) if call.done()]
    committed = begin(node, puts(*keys), ticket=winner)
    node.cluster.wait(100)
    assert committed.result().succeeded and sorted(call.result().queued for call in calls) == [False, True]


def test_new_readers_yield_to_a_waiting_writer(node):
    key, reader = new_key(), node.attempt()
    node.prepare(reader, reads(key))
    call = begin(node, puts(new_key(0), key))
    node.cluster.wait(100)
    assert node.prepare(node.attempt(), reads(key)).is_locked
    node.finish(reader)
    node.cluster.wait(60)
    assert call.result().succeeded


def test_reservations_are_granted_in_order_and_readers_share_theirs(node):
    key = new_key()
    tickets, calls = zip(*(reserve(node, txn) for txn in (puts(key), reads(key), reads(key), puts(key))), strict=True)
    assert [node.reply(call) is not None for call in calls] == [True, False, False, False]
    _, retry = reserve(node, reads(key), ticket=tickets[2])
    assert node.ask(pb.TXN, key=key, message=puts(key), ticket=tickets[0]).code == Status.OK
    assert node.reply(calls[1]).code == node.reply(retry).code == Status.OK, "a retry keeps its place"
    reserve(node, reads(key), 0, tickets[1])
    assert node.reply(calls[3]) is None
    reserve(node, reads(key), 0, tickets[2])
    assert node.reply(calls[3]).code == Status.OK


@pytest.fixture
def stall_log(node, monkeypatch):
    """The function holds back all proposals from now on, and returns one that proposes them."""
    groups, proposals = node.process.handler._shards.groups, []

    def resume():
        monkeypatch.undo()
        for arguments in proposals:
            node.process.loop.call_soon(type(groups).propose_many_with, *arguments)

    def stall():
        monkeypatch.setattr(type(groups), "propose_many_with", lambda *arguments: proposals.append(arguments))
        return resume

    return stall


def test_gets_wait_briefly_for_the_write_that_handed_their_key_over(node, stall_log):
    key = new_key()
    (ticket, _), (_, following) = reserve(node, puts(key)), reserve(node, puts(key))
    assert node.reply(following) is None
    resume = stall_log()
    node.send(pb.TXN, key=key, message=puts(key), ticket=ticket)
    assert node.reply(following).code == Status.OK
    for fields in ({"key": new_key()}, {"key": key, "consistency": EVENTUAL}, {"key": key, "deadline_ms": 50}):
        assert node.ask(pb.GET, **fields).code == Status.NOT_FOUND
    assert node.reply(node.send(pb.GET, key=key), 260).code == Status.NOT_FOUND
    assert node.reply(waiting := node.send(pb.GET, key=key)) is None
    resume()
    assert node.reply(waiting).value == b"2" and not node.replica().holds.committing


@pytest.mark.parametrize("reason", ["prepare", "scan", "pause"])
def test_no_hand_over_if_the_next_holder_could_miss_the_write(node, stall_log, reason):
    key, attempt = new_key(), node.attempt()
    scan = Txn(compares=[Compare(key=key, range_end=key + b"z", target=Compare.ROWS)])
    (ticket, _), (last, following) = reserve(node, puts(key)), reserve(node, scan if reason == "scan" else puts(key))
    assert node.reply(following) is None
    resume = stall_log()
    if reason == "pause":
        node.process.loop.call_soon(node.process.handler.pauses.begin, node.replica(), 1, 80)
    kind, message = (pb.PREPARE, node.prepare_of(attempt, puts(key))) if reason == "prepare" else (pb.TXN, puts(key))
    node.send(kind, key=key, message=message, ticket=ticket)
    assert node.reply(following) is None
    resume()
    node.finish(attempt)
    assert node.reply(following).code == Status.OK
    reserve(node, puts(key), 0, last)


def test_grant_follows_writes_that_were_already_proposed(node):
    key, attempt = new_key(), node.attempt()
    node.send(pb.PREPARE, message=node.prepare_of(attempt, reads(key)))
    _, call = reserve(node, puts(key))
    assert node.reply(call) is None
    node.finish(attempt)
    assert node.reply(call).code == Status.OK


def test_abandoned_reservations_delay_a_put_for_at_most_a_second(node):
    key, stub = new_key(), KvGatewayStub(node.cluster.channel())
    node.cluster.call(KvGatewayStub, "Put", PutRequest(key=key, value=b"opens the lane"))
    reserve(node, puts(key)), reserve(node, puts(key))
    node.cluster.wait(10)
    reserved, free = (node.cluster.begin(stub.Put(PutRequest(key=name), timeout=5)) for name in (key, new_key()))
    node.cluster.wait(900)
    assert free.done() and not reserved.done() and node.ask(pb.GET, key=key).code == Status.OK
    node.cluster.wait(150)
    assert reserved.result().status.code == Status.OK


def test_a_put_with_a_short_timeout_stops_waiting_in_time(node):
    stub = KvGatewayStub(node.cluster.channel())
    reserve(node, puts(key := new_key()))
    node.cluster.wait(10)
    calls = [node.cluster.begin(stub.Put(PutRequest(key=key), timeout=ms / 1000)) for ms in range(50, 300, 10)]
    node.cluster.wait(1_100)
    assert {call.result().status.code for call in calls} == {Status.OK}


def test_queue_skips_the_reservations_of_a_dead_gateway(node):
    key, dead = new_key(), Node(node.cluster)
    tickets, calls = zip(*(reserve(sender, puts(key)) for sender in (node, dead, dead, node)), strict=True)
    assert node.reply(calls[0]).code == Status.OK
    dead._connection.close()
    reserve(node, puts(key), 0, tickets[0])
    assert node.reply(calls[-1]).code == Status.OK


def test_cancelled_commit_leaves_the_queue(node):
    key, attempt = new_key(), node.attempt()
    node.prepare(attempt, reads(key))
    call = begin(node, puts(new_key(0), key))
    node.cluster.wait(100)
    call.cancel()
    node.cluster.wait(20)
    second = node.attempt()
    assert node.prepare(second, reads(key)).kind == Verdict.PREPARED
    node.finish(attempt), node.finish(second)


def test_requests_behind_a_stuck_key_delay_no_other_key(node):
    stuck, free, home, attempt = new_key(), new_key(), new_key(0), node.attempt()
    node.prepare(attempt, puts(stuck))
    node.cluster.wait(2_200)
    scan = node.send(pb.SCAN, scan={"start": stuck, "rows_max": 9, "bytes_max": 999})
    doomed = [begin(node, puts(home, free, stuck), timeout=1) for _ in range(5)]
    node.cluster.wait(100)
    healthy = begin(node, puts(home, free))
    assert node.reply(scan, 150) is None and healthy.result().succeeded
    node.cluster.wait(1_000)
    for status in (call.result().status for call in doomed):
        assert status.code == Status.UNAVAILABLE and "a key in shard-1 is locked" in status.message
    node.finish(attempt)


def test_readers_share_a_ttl_row_until_it_expires(node):
    key, first, second = new_key(), node.attempt(), node.attempt()
    read = reads(key, node.ask(pb.PUT, key=key, value=b"lease", ttl_ms=700).version)
    assert node.prepare(first, read).kind == node.prepare(second, read).kind == Verdict.PREPARED
    assert node.ask(pb.GET, key=key).value == b"lease"
    node.finish(first)
    node.cluster.wait(700)
    waiting = [
        node.send(pb.READ_TXN, key=key, message=reads(key)),
        node.send(pb.GET, key=key),
        node.send(pb.SCAN, scan={"start": key, "rows_max": 9, "bytes_max": 999}),
    ]
    assert node.prepare(node.attempt(), reads(key)).is_locked
    assert [node.reply(call) for call in waiting] == [None] * 3
    node.finish(second)
    assert [node.reply(call).code for call in waiting] == [Status.OK, Status.NOT_FOUND, Status.OK]


@pytest.mark.parametrize(
    ("method", "fields", "text"),
    [
        ("Reserve", {"hold_ms": 5}, "ticket"),
        ("Reserve", {"ticket": 1, "hold_ms": 1_001}, "hold_ms is 1001; the limit is 1000"),
        ("CommitKeyed", {"idempotency_key": "k" * 257}, "idempotency_key is 257 bytes"),
        ("CommitKeyed", {"answer": b"1"}, "answer needs an idempotency_key"),
        ("Commit", {"scanned": [{"keys": [b"k"]}]}, "one version for each key"),
    ],
)
def test_bad_options_are_named(node, method, fields, text):
    call = begin(node, puts(new_key()), method, **fields)
    node.cluster.wait(20)
    assert call.result().status.code == Status.INVALID_ARGUMENT and text in call.result().status.message


@pytest.mark.parametrize("num_shards", [4, 1])
def test_scans_and_idempotency_keys_hold_through_a_split_or_merge(num_shards):
    """Meanwhile, shards store rows that they do not own."""
    with small_cluster(shards=2) as cluster:
        node, keys = Node(cluster), [b"a%d" % number for number in range(8)]
        versions = [cluster.call(KvGatewayStub, "Put", PutRequest(key=key)).version for key in keys]
        scan = puts(b"count")
        scan.compares.add(
            key=b"a", range_end=b"b", target=Compare.ROWS, value=digest_of_rows(zip(keys, versions, strict=True))
        )
        operator = OperatorStub(cluster.channel(cluster.world.coordinators[0].address, TOKEN))
        request = SetShardCountRequest(table="default", num_shards=num_shards)
        assert cluster.run(operator.SetShardCount(request, timeout=5, metadata=token_metadata(TOKEN))).success
        options, calls = {"scanned": [{"keys": keys, "versions": versions}], "answer": b"first"}, []
        for number in range(40):
            calls.append(begin(node, scan, "CommitKeyed", idempotency_key=str(number), **options))
            cluster.wait(100)
        cluster.wait(5_000)
        assert len(cluster.world.map_rules.newest.shards) == num_shards
        assert all(call.result().succeeded for call in calls)
        retries = [begin(node, Txn(), "CommitKeyed", idempotency_key=str(number)) for number in range(40)]
        cluster.wait(1_000)
        assert {(call.result().succeeded, call.result().answer) for call in retries} == {(False, b"first")}
