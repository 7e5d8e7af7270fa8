"""Pages that the native router makes with one request for each node, from real request handlers."""

import random
from dataclasses import replace
from unittest import mock

import pytest
from flotta_cluster.hashing import key_hash
from flotta_consensus.api import ReadReady, Unknown
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.kvdb.gateway_pb2 import EVENTUAL, Status
from flotta_storage.core.shard_state import Stage
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.requests.deadlines import Deadlines
from flotta_storage.scans import chunks

from tests.unit.storage.handler_setup import Setup
from tests.unit.storage.merging_nodes import KEYS, MergingNodes, keys_in

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("shards", "nodes", "requests"), [(2, 3, 2), (8, 3, 3), (40, 1, 2)])
def test_pages_have_each_row_once_and_in_order(shards, nodes, requests):
    world, rng = MergingNodes(shards, nodes), random.Random(shards)
    skewed = [key for key in (b"2-%d" % number for number in range(1_500)) if key_hash(key) % shards == 1][:60]
    for key in skewed:
        world.put(key, key)
    revisions = [(replica.shard_id, replica.applied_revision()) for replica in world.replicas]
    for _ in range(20):
        start, end = sorted(rng.sample(KEYS, 2))
        reverse, keys_only = rng.random() < 0.5, rng.random() < 0.3
        rows, size = rng.choice([7, 40, 1_000]), rng.choice([700, 1 << 20])
        expected = sorted((key for key in KEYS + skewed if start <= key < end), reverse=reverse)
        pages = world.pages(start=start, end=end, reverse=reverse, keys_only=keys_only, limit=rows, limit_bytes=size)
        assert keys_in(pages) == expected
        for page in pages:
            assert page.count == len(page.entries) <= rows and sum(entry.ByteSize() for entry in page.entries) <= size
            assert all(entry.value == (b"" if keys_only else entry.key) for entry in page.entries)
            assert [(shard.shard_id, shard.revision) for shard in page.shards] == revisions
        assert world.page(start=start, end=end, count_only=True).count == len(expected)
        assert len(world.replies) == requests


def test_nodes_return_little_more_than_the_page():
    world = MergingNodes(64)
    assert world.page(limit=100).count == 100
    assert sum(pb.ScanPart.FromString(reply.value).count for reply in world.replies) <= 152


@pytest.mark.parametrize("count_only", [False, True])
def test_later_steps_read_the_same_state(count_only, monkeypatch):
    monkeypatch.setattr(chunks, "STEP_KEYS", 100)
    world = MergingNodes(nodes=1)
    page = world.page(lambda: [world.put(b"new%d" % number, b"") for number in range(8)], count_only=count_only)
    assert page.count == len(KEYS)


@pytest.mark.parametrize("reverse", [False, True])
def test_a_slow_node_returns_the_rows_so_far(reverse):
    world = MergingNodes(nodes=1)
    pages = world.pages(after_step=lambda: world.advance(60_000), reverse=reverse)
    assert len(pages) > 1 and keys_in(pages) == sorted(KEYS, reverse=reverse)


@pytest.mark.parametrize(("late_ms", "count"), [(600, len(KEYS)), (750, None)])
def test_a_count_that_has_begun_gets_more_time(monkeypatch, late_ms, count):
    monkeypatch.setattr(chunks, "STEP_KEYS", 50)
    world = MergingNodes(nodes=1)
    delays = iter([late_ms])
    with mock.patch.object(Deadlines, "of", return_value=1_000):
        page = world.page(lambda: world.advance(next(delays, 0)), count_only=True)
    assert (page and page.count) == count


def test_a_count_that_has_waited_too_long_does_not_begin():
    world = MergingNodes(nodes=1)
    world.nodes[0].groups.on_barrier = lambda: world.advance(60_000)
    assert world.page(count_only=True) is None
    assert [(reply.code, reply.value) for reply in world.replies] == [(Status.RATE_LIMITED, b"")]


@pytest.mark.parametrize(("shards", "nodes"), [(1, 1), (8, 1), (8, 3)])
@pytest.mark.parametrize("limit", [1, 150, len(KEYS), len(KEYS) + 1, 1 << 63])
def test_a_count_ends_at_its_limit(shards, nodes, limit):
    world = MergingNodes(shards, nodes)
    page = world.page(count_only=True, count_limit=limit)
    assert (page.count, page.next_page_token) == (min(limit, len(KEYS)), b"")
    assert sum(pb.ScanPart.FromString(reply.value).count for reply in world.replies) <= 1.5 * limit + 2


@pytest.mark.parametrize(("shards", "nodes"), [(1, 1), (2, 1), (4, 2)])
@pytest.mark.parametrize("limit", [0, 390])
def test_remembered_count_of_any_size_is_one_request_for_each_node(monkeypatch, shards, nodes, limit):
    monkeypatch.setattr(chunks, "BLOCK_KEYS", 16)
    world = MergingNodes(shards, nodes)
    world.counted_rows_max = 120
    first = world.page(count_only=True, count_limit=limit)
    assert first is None or first.next_page_token
    for _ in range(3):  # each reads some more keys
        world.page(count_only=True)
    page = world.page(count_only=True, count_limit=limit)
    assert (page.count, page.next_page_token, len(world.replies)) == (limit or len(KEYS), b"", nodes)


def test_a_count_that_a_node_ends_below_the_limit_is_left_to_python():
    world = MergingNodes(2, 2)
    for key in [key for key in (b"x%d" % number for number in range(400)) if key_hash(key) % 2][:150]:
        world.put(key, b"")
    assert world.page(prefix=b"x", count_only=True, count_limit=200) is None


def test_each_row_expires_by_the_time_of_its_shard():
    world = MergingNodes(2, 1)
    world.put(b"x0", b"", ttl_ms=500)
    world.put(b"x1", b"", ttl_ms=500)
    assert world.page(prefix=b"x").count == 2
    world.advance(501)
    world.put(b"x2", b"")  # to the shard of x0
    assert keys_in(world.pages(prefix=b"x", options={"consistency": EVENTUAL})) == [b"x1", b"x2"]
    groups = world.nodes[0].groups
    groups.machine = world.replicas[key_hash(b"x1") % 2].machine
    assert keys_in(world.pages(prefix=b"x")) == [b"x2"] and len(groups.proposals) == 1


@pytest.mark.parametrize("count_only", [False, True])
def test_rows_that_expired_in_several_shards_are_left_to_python(count_only):
    world = MergingNodes(8, 1)
    for key in KEYS:
        world.put(key, b"", ttl_ms=500)
    world.advance(501)
    assert world.page(count_only=count_only) is None
    assert [reply.code for reply in world.replies] == [Status.UNAVAILABLE]
    assert len(world.nodes[0].groups.proposals) == 1


@pytest.mark.parametrize("change", [{"epoch": 2}, {"stage": Stage.SEALED}, {"shard_count": 16}, {"table": "t1"}])
def test_a_changed_shard_is_left_to_python(change):
    world, state_of = MergingNodes(), Replica.state

    def changed(replica):
        return replace(state_of(replica), **change) if replica is world.replicas[7] else state_of(replica)

    with mock.patch.object(Replica, "state", changed):
        assert world.page() is None


@pytest.mark.parametrize("stage", [Stage.SOURCE, Stage.TARGET])
def test_merging_shards_are_read_together(stage):
    world = MergingNodes()
    for key in KEYS:
        world.put(key, b"")
    state_of = Replica.state
    with mock.patch.object(Replica, "state", lambda replica: replace(state_of(replica), stage=stage)):
        assert world.page(count_only=True).count == len(KEYS)


def test_a_map_from_before_a_split_hides_no_rows():
    world = MergingNodes()
    world.route(4)
    assert world.page() is None


def test_each_shard_needs_an_applied_barrier():
    world = MergingNodes(nodes=1)
    barriers = [
        pb.ReadBarrier(group_id=replica.group, index=replica.machine.applied_index()) for replica in world.replicas
    ]
    groups = world.nodes[0].groups
    groups.read_outcome = Unknown("no quorum")
    assert world.page(barriers=barriers).count == len(KEYS)
    assert world.page(barriers=barriers[:-1]) is None
    barriers[5].index += 1
    assert world.page(barriers=barriers) is None
    outcomes = iter([ReadReady(1), Unknown("no quorum")] * 4)
    groups.read_barrier_with = lambda _group, done, _timeout_ms: done(next(outcomes))
    assert world.page() is None and len(world.replies) == 1


def test_bounded_scans_need_a_recent_barrier():
    world, options = MergingNodes(nodes=1), {"consistency": EVENTUAL, "max_staleness_ms": 100}
    groups = world.nodes[0].groups
    groups.fresh = groups.now_ms()
    assert world.page(options=options).shards[0].guarantee == pb.BOUNDED and not groups.barriers
    world.advance(101)
    assert world.page(options=options).count == len(KEYS) and len(groups.barriers) == 8


def test_a_stopping_node_ends_its_scans():
    world = MergingNodes(nodes=1)
    assert world.page(world.nodes[0].handler.detach) is None


@pytest.mark.parametrize("code", [Status.INVALID_ARGUMENT, Status.UNAVAILABLE])
def test_one_refusal_ends_only_its_page(code):
    world, ends = MergingNodes(), []
    assert world.offer()
    for link, frame in world.router.take_frames():
        reply = pb.Reply(call=pb.OperationFrame.FromString(frame).operations[0].call, code=code)
        world.router.replied(link, pb.ReplyFrame(replies=[reply]).SerializeToString(), 0)
        ends.append([response for _, response, _ in world.router.take_done()])
        assert (world.router.calls_open(), world.router.bytes_open(), world.router.page_bytes()) == (0, 0, 0)
    assert ends == [[None], [], []]
    assert world.offer()


@pytest.mark.parametrize(
    ("fields", "named"),
    [
        ({"more_shard_ids": ["shard-1"]}, "more_shard_ids"),
        ({"more_shard_ids": ["shard-0"], "more_epochs": [1]}, "more_shard_ids"),
        ({"more_shard_ids": list(map(str, range(32))), "more_epochs": [1] * 32}, "32"),
        ({"scan": {"rows_max": 1}}, "bytes_max"),
        ({"scan": {"bytes_max": 1}}, "rows_max"),
    ],
)
def test_invalid_requests_name_the_field(fields, named):
    (reply,) = Setup().run(pb.Operation(kind=pb.SCAN_SHARDS, **{"scan": {"rows_max": 1, "bytes_max": 9}, **fields}))
    assert reply.code == Status.INVALID_ARGUMENT and named in reply.message
