"""Snapshots of several tables, and strict snapshots: one instant, a bounded pause, and faults that stay local."""

import pytest
from flotta_proto.flotta import access_pb2
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.flotta.txn_pb2 import CloseRequest, OpenTablesRequest, ScanRequest
from flotta_proto.flotta.txn_pb2_grpc import SnapshotsStub
from flotta_proto.kvdb.gateway_pb2 import PutRequest, Status
from flotta_proto.kvdb.gateway_pb2_grpc import KvGatewayStub
from flotta_storage.scans.chunks import STEP_BYTES
from flotta_storage.scans.scan_requests import ShardScanner
from flotta_storage.views.view_requests import Views
from flotta_storage.views.write_pauses import WritePauses

from tests.simulation.calm_cluster import small_cluster
from tests.simulation.security.credential_users import Users
from tests.simulation.transactions.cross_shard_steps import Node, commit, create, new_key, puts, request_at

pytestmark = pytest.mark.slow

REFUSED = Status.PRECONDITION_FAILED


@pytest.fixture
def node():
    with small_cluster(shards=2) as cluster:
        yield Node(cluster)


def opening(node, *tables, strict=True, timeout_s=5):
    request = OpenTablesRequest(tables=tables or [""], strict=strict)
    return SnapshotsStub(node.cluster.channel()).OpenTables(request, timeout=timeout_s)


def putting(node, key, value=b"new", **options):
    return KvGatewayStub(node.cluster.channel()).Put(PutRequest(key=key, value=value, options=options), timeout=5)


def read(node, snapshot, *keys):
    page = node.cluster.call(SnapshotsStub, "Read", ScanRequest(snapshot=snapshot, keys=keys))
    return [row.value for row in page.entries] if page.status.code == Status.OK else page.status.code


def two_keys(node, **options):
    keys = new_key(0), new_key(1)
    for key in keys * 2:  # the lanes are open afterwards
        node.cluster.run(putting(node, key, b"old", **options))
    return keys


def open_slowly(node, monkeypatch, call):
    """Runs until the first view is open. The returned function lets the second shard open its view."""
    open_view, requests = Views._open_view, []

    def delay_second(*arguments):
        requests.append(arguments)
        if len(requests) != 2:
            open_view(*arguments)

    monkeypatch.setattr(Views, "_open_view", delay_second)
    task = node.cluster.begin(call)
    while len(requests) < 2:
        node.cluster.wait(1)
    node.cluster.wait(20)

    def finish():
        node.process.loop.call_soon(open_view, *requests[1])
        node.cluster.wait(800)
        return task.result().snapshots

    return task, finish


@pytest.mark.parametrize(
    ("broken", "expected"),
    [("", [[b"old"], [b"old"]]), ("pause", [REFUSED, [b"new"]]), ("pause and confirmation", [[b"old"], [b"new"]])],
)
def test_successive_writes_are_never_seen_in_reverse(node, monkeypatch, broken, expected):
    """The confirmation alone ensures that. The last case is a planted bug, which shows the anomaly."""

    async def write_both():
        return [(await putting(node, key)).status.code for key in keys]

    keys = two_keys(node)
    if "pause" in broken:
        monkeypatch.setattr(WritePauses, "_delays", lambda *_: False)
    if "confirmation" in broken:
        monkeypatch.setattr(Views, "_is_unchanged", lambda *_: True)
    _, finish = open_slowly(node, monkeypatch, opening(node))
    writing = node.cluster.begin(write_both())
    node.cluster.wait(60)
    (snapshot,) = finish()
    assert [read(node, snapshot, key) for key in keys] == expected
    assert writing.result() == [Status.OK] * 2


@pytest.mark.parametrize("kind", [pb.PUT, pb.DELETE, pb.TXN, pb.CLEAR, pb.CALL], ids=pb.OperationKind.Name)
def test_overlapping_unconfirmed_views_delay_a_write_for_one_pause(node, kind):
    node.cluster.run(putting(node, key := new_key(), b"5"))
    node.ask(pb.OPEN_VIEW, pause_ms=250)
    write = node.send(kind, **request_at(node, kind, key))
    node.ask(pb.OPEN_VIEW, pause_ms=250)
    node.ask(pb.OPEN_VIEW, pause_ms=250)
    assert node.reply(write, 50) is None
    assert node.reply(write, 60).code == Status.OK
    assert node.process.handler._shards.budget.requests == 0


def test_a_part_prepared_after_the_pause_fails_the_confirmation(node):
    view = pb.ViewOpened.FromString(node.ask(pb.OPEN_VIEW, pause_ms=1).value).view
    assert node.prepare(node.attempt(), puts(new_key())).vote
    assert node.ask(pb.CONFIRM_VIEW, view=view).code == REFUSED


def test_a_slow_shard_is_in_the_first_snapshot(node, monkeypatch):
    keys = two_keys(node)
    _, finish = open_slowly(node, monkeypatch, opening(node))
    writing = node.cluster.begin(putting(node, keys[0]))
    node.cluster.wait(520)
    (snapshot,) = finish()
    assert read(node, snapshot, *keys) == [b"old"] * 2
    assert writing.result().status.code == Status.OK


@pytest.mark.parametrize(("timeout_s", "answer_ms"), [(5, 700), (0.4, 300)])
def test_a_silent_shard_fails_only_its_own_reads(node, monkeypatch, timeout_s, answer_ms):
    keys = two_keys(node)
    task, _ = open_slowly(node, monkeypatch, opening(node, timeout_s=timeout_s))
    node.cluster.wait(answer_ms)
    (snapshot,) = task.result().snapshots
    assert [read(node, snapshot, *some) for some in (keys[:1], keys[1:], ())] == [[b"old"], REFUSED, REFUSED]


@pytest.mark.parametrize("size", [1, STEP_BYTES // 2, 3 * STEP_BYTES])
def test_a_lookup_does_not_wait_for_scans(node, monkeypatch, size):
    keys = sorted(new_key(shard) for shard in (0, 0, 0, 1))
    for key in keys:
        node.cluster.run(putting(node, key, bytes(size)))
    (snapshot,) = node.cluster.run(opening(node)).snapshots
    monkeypatch.setattr(ShardScanner, "_run_pass", lambda _: None)
    request = ScanRequest(snapshot=snapshot, keys=keys)
    rows = []
    while True:
        page = node.cluster.call(SnapshotsStub, "Read", request)
        assert page.status.code == Status.OK
        rows += [(row.key, len(row.value)) for row in page.entries]
        if not page.next_page_token:
            break
        request.scan.page_token = page.next_page_token
    assert rows == [(key, size) for key in keys]


def test_a_stuck_part_fails_only_the_reads_of_its_keys(node):
    before, locked, after = two_keys(node), new_key(), two_keys(node)
    node.prepare(node.attempt(), puts(locked))
    (snapshot,) = node.cluster.run(opening(node)).snapshots
    assert read(node, snapshot, *before, *after, new_key()) == [b"old"] * 4
    assert read(node, snapshot, locked) == read(node, snapshot) == REFUSED


def test_a_part_reports_time_that_passed_before_its_confirmation(node, monkeypatch):
    two_keys(node, ttl_ms=60_000)
    _, finish = open_slowly(node, monkeypatch, opening(node))
    node.ask(pb.OPEN_VIEW, 0)
    time_ms = node.replica(0).machine.group_time_ms()
    assert [part.expired_ms for part in finish()[0].parts] == [time_ms, 0]


def test_many_readers_leave_writers_most_of_the_time(node):
    async def keep_opening():
        for _ in range(10):
            assert all(part.view for part in (await opening(node)).snapshots[0].parts)

    readers, paused = [], []
    while not readers or not all(reader.done() for reader in readers):
        readers += [node.cluster.begin(keep_opening())] if len(readers) < 20 else []
        node.cluster.wait(3)
        paused.append(node.replica().holds.pause is not None)
    assert [reader.result() for reader in readers] == [None] * 20
    assert 0 < sum(paused) < len(paused) / 2


def test_a_transaction_between_the_views_of_two_tables_is_whole(node, monkeypatch):
    create(node, "a", "b")
    _, finish = open_slowly(node, monkeypatch, opening(node, "a", "b", strict=False))
    assert commit(node, ("a", puts(b"k")), ("b", puts(b"k"))).succeeded
    assert [read(node, snapshot) for snapshot in finish()] == [[], []]


def test_each_table_needs_read_permission(node):
    create(node, "a", "b")
    users = Users(node.cluster)
    users.create("app")
    users.grant("anonymous", access_pb2.NONE, scope=access_pb2.ALL_TABLES)
    users.grant("app", access_pb2.READ, "a")
    requests = [OpenTablesRequest(tables=tables, strict=True) for tables in (["a"], ["a", "b"], [])]
    codes = [users.call("app", SnapshotsStub, "OpenTables", request).status.code for request in requests]
    assert codes == [Status.OK, Status.PERMISSION_DENIED, Status.INVALID_ARGUMENT]


def test_waiting_readers_share_one_view_of_each_shard(node, monkeypatch):
    keys = two_keys(node)
    open_view, opened = Views._open_view, []
    monkeypatch.setattr(Views, "_open_view", lambda *arguments: opened.append(open_view(*arguments)))
    tasks = [node.cluster.begin(opening(node)) for _ in range(50)]
    node.cluster.wait(500)
    first, *others = (task.result().snapshots[0] for task in tasks)
    assert len(opened) <= 4  # two shards, and the calls may arrive around a tick
    node.cluster.call(SnapshotsStub, "Close", CloseRequest(snapshot=first))
    node.cluster.run(putting(node, keys[0]))
    assert read(node, first, *keys) == REFUSED
    assert [read(node, snapshot, *keys) for snapshot in others] == [[b"old", b"old"]] * 49
