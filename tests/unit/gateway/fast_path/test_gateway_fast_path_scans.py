"""Pages that need one shard: the router's attempt and the scanner ask only that shard, and return its rows."""

import random
from types import SimpleNamespace

import pytest
from flotta_cluster.hashing import key_hash
from flotta_cluster.permissions import Right
from flotta_gateway.core.scans import ALL_ROWS, COUNT_ROWS
from flotta_gateway.dispatch.fast_path_requests import FastPathRequests
from flotta_gateway.dispatch.permissions import Permissions
from flotta_native import FastPathRouter
from flotta_proto.flotta import kv_tables_pb2
from flotta_proto.flotta.kv_pb2 import ScanRequest, ScanResponse
from flotta_proto.flotta.storage_pb2 import OperationFrame, Reply, ReplyFrame
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_runtime.security.credentials import PRESENTED, GrantLimits, KnownCredential
from flotta_storage.reads.turn_reads import demand_of

from tests.harness.gateway.page_tokens import token_of
from tests.unit.gateway.routed_requests import some_context, some_read_options
from tests.unit.gateway.scan_world import NODES, ScanWorld

pytestmark = pytest.mark.slow

TAGS = [b"{%s}" % name for name in (b"ann", b"bob", b"\xff", b"eve", b"a{b")]
KEYS = [tag + bytes([byte]) for tag in [*TAGS, b"{}", b"x", b"\xff"] for byte in (0, 1, 97, 98, 255)]
ROWS = {key: key * (number % 9) for number, key in enumerate(KEYS)}
PAGE_BYTES = 1 << 20


class RoutedWorld(ScanWorld):
    def __init__(self, shards=1, table="default", memory_bytes_max=256 << 20, **options):
        permissions = Permissions()
        self.fast_path = FastPathRequests(FastPathRouter(**options), permissions)
        super().__init__(
            ROWS, shards, None, memory_bytes_max, self.fast_path, table, self.fast_path.router, permissions
        )
        self.fast_path.map_changed(self.current)
        self.router.serve(["/flotta.kv.v1.Kv/Scan", "/flotta.kv.v2.Kv/Scan"])
        for link, address in enumerate(NODES):
            self.router.add_link(link, address)

    def offer(self, call=1, authorization=None, remaining_ms=None, **fields):
        request, is_named = ScanRequest(**fields), self.table != "default"
        message = kv_tables_pb2.ScanRequest(table=self.table, scan=request) if is_named else request
        data = message.SerializeToString()
        return self.router.offer(
            call, int(is_named), data, authorization=authorization, remaining_ms=remaining_ms, now_us=0
        )

    def responses(self):
        """Let the shards reply. None for each call that goes to Python."""
        for link, frame in self.router.take_frames():
            replies = [self.carry_out(NODES[link], one) for one in OperationFrame.FromString(frame).operations]
            self.router.replied(link, ReplyFrame(replies=replies).SerializeToString(), 0)
        return [response for _, response, _ in self.router.take_done()]

    def native_page(self, **fields):
        return self.responses()[0] if self.offer(**fields) else None


def some_scan(rng):
    """Invalid now and then."""
    bounds = [*KEYS, *TAGS, b"{ann~", b"{ann~x", b"{", b"\xff", b"k" * 1_025]
    choices = {
        "prefix": (0.7, rng.choice([*TAGS * 8, *bounds])),
        "start": (0.3, rng.choice(bounds)),
        "end": (0.3, rng.choice(bounds)),
        "reverse": (0.4, True),
        "keys_only": (0.2, True),
        "count_only": (0.15, True),
        "limit": (0.7, rng.choice((1, 2, 3, 3, 10_000, 10_001))),
        "limit_bytes": (0.2, rng.choice((1, 70, 200, 4 << 20, (4 << 20) + 1))),
        "ctx": (0.2, some_context(rng)),
        "options": (0.3, some_read_options(rng)),
    }
    return {name: value for name, (chance, value) in choices.items() if rng.random() < chance}


def keys_in_range(scan):
    keys = (
        key for key in KEYS if key.startswith(scan.prefix) and scan.start <= key and (not scan.end or key < scan.end)
    )
    return sorted(keys, reverse=scan.reverse)


@pytest.mark.parametrize(("shards", "table"), [(1, "default"), (1, "t10001"), (3, "g10002")])
async def test_routed_and_retried_pages_have_the_rows_of_their_range(shards, table):
    world, rng, native_pages, tokens = RoutedWorld(shards, table), random.Random(shards), 0, 0
    for _ in range(200):
        fields = some_scan(rng)
        world.steps_max, world.step_rows = rng.choice((0, 0, 1)), 2
        left = keys_in_range(ScanRequest(**fields))
        for _ in range(4):
            world.asked.clear()
            native, expected = world.native_page(**fields), await world.page(**fields)
            if expected.status.code == Status.OK and not fields.get("count_only"):
                assert [entry.key for entry in expected.entries] == left[: expected.count], fields
                del left[: expected.count]
                assert expected.next_page_token or not left
            if native is not None:
                assert ScanResponse.FromString(native) == expected, fields
                (_, routed), (_, by_python) = world.asked
                assert (routed.shard_id, routed.epoch, routed.key) == (by_python.shard_id, by_python.epoch, b"")
                assert (routed.scan, demand_of(routed)) == (by_python.scan, demand_of(by_python))
                native_pages, tokens = native_pages + 1, tokens + ("page_token" in fields)
            assert (world.router.calls_open(), world.router.bytes_open(), world.scanner.bytes_open) == (0, 0, 0)
            if not expected.next_page_token:
                break
            fields["page_token"] = expected.next_page_token
    assert native_pages > 60 and tokens > 20


@pytest.mark.parametrize("limit", [0, 9, COUNT_ROWS + 1, 1_000_000])
async def test_count_is_limited_by_the_keys_that_it_reads(limit):
    world = RoutedWorld()
    native = world.native_page(count_only=True, count_limit=limit)
    assert ScanResponse.FromString(native).count == min(limit or ALL_ROWS, len(ROWS))
    ((_, routed),) = world.asked
    assert routed.scan.rows_max <= COUNT_ROWS
    assert routed.scan.rows_max + routed.scan.remembered_rows_max == (limit or ALL_ROWS)


async def test_a_range_within_one_tag_asks_one_shard():
    world = RoutedWorld(8, "g10002")
    for tag in TAGS:
        for fields in ({}, {"reverse": True}, {"count_only": True}):
            world.asked.clear()
            assert (await world.page(prefix=tag, **fields)).count == 5
            assert [request.shard_id for _, request in world.asked] == [f"g10002-{key_hash(tag[1:-1]) % 8}"]


@pytest.mark.parametrize(
    ("table", "fields"),
    [
        ("t10001", {"prefix": b"{ann}"}),
        ("g10002", {"prefix": b"{ann"}),
        ("g10002", {"prefix": b"{}"}),
        ("g10002", {"start": b"{ann}"}),
        ("g10002", {"start": b"{ann}", "end": b"{ann~\x00"}),
    ],
)
async def test_other_ranges_ask_all_shards(table, fields):
    world = RoutedWorld(3, table)
    assert world.offer(**fields)
    ((_, frame),) = world.router.take_frames()
    assert [len(request.more_shard_ids) for request in OperationFrame.FromString(frame).operations] == [2]
    assert len((await world.page(**fields)).shards) == 3


@pytest.mark.parametrize(("shards", "table"), [(1, "default"), (1, "g10002"), (2, "g10002")])
async def test_a_shard_that_has_split_hides_no_rows(shards, table):
    """The map still routes all keys to the parent, with its new epoch."""
    world, left = RoutedWorld(shards, table), 0
    for shard_id in list(world.classes):
        world.split(shard_id, 3)
    world.fast_path.map_changed(world.current)
    for tag in TAGS:
        assert (await world.page(prefix=tag)).count == 5
        assert world.offer(prefix=tag)
        (native,) = world.responses()
        assert native is None or ScanResponse.FromString(native).count == 5
        left += native is None
    assert left


async def test_table_recreated_without_tags_is_scanned_completely():
    world, other = RoutedWorld(3, "g10002"), RoutedWorld(3, "t10001")

    def replace_table(request):
        world.script = lambda _: None
        world.table, world.classes, world.epochs = other.table, other.classes, other.epochs
        world.current = type(other.current)(version=9, others={"g10002": other.current.others["t10001"]})
        return Reply(code=Status.SHARD_MOVED)

    world.script = replace_table
    assert (await world.page(prefix=b"{ann}")).count == 5


def test_router_answers_no_token_of_another_scan_or_table():
    world, request = RoutedWorld(1, "t10001"), ScanRequest(prefix=b"x")
    token = token_of(request, b"xa", "t10001")
    assert world.native_page(prefix=b"x", page_token=token) is not None
    assert world.native_page(prefix=b"x", page_token=token, reverse=True) is None
    for other in (token[:-1], token[:3], b"\x03" + token[1:], token_of(request, b"xa"), token_of(request, b"xa", "t7")):
        assert world.native_page(prefix=b"x", page_token=other) is None


@pytest.mark.parametrize("code", [Status.NOT_LEADER, Status.NOT_FOUND, Status.OK])
def test_a_page_that_python_takes_over_counts_once(code):
    world, ctx = RoutedWorld(tenant_rate=2, principal_rate=2), {"tenant_id": "dev", "principal": "k6"}
    world.script = lambda _: Reply(code=code)
    assert [world.offer(call, ctx=ctx) for call in range(3)] == [True, True, False]
    assert world.responses() == [None, None]
    assert [world.router.admit("dev", "k6", now_us=0) == (0, 0) for _ in range(3)] == [True, True, False]
    assert (world.router.take_counts()[-1], world.scanner.bytes_open) == (([], 0), 0)


def test_the_router_keeps_its_pages_within_their_memory():
    world = RoutedWorld(memory_bytes_max=2 * PAGE_BYTES)
    assert [world.offer(call) for call in range(3)] == [True, True, False]
    world.router.forget(0, 0)
    assert world.scanner.bytes_open == PAGE_BYTES
    assert len(world.responses()) == 1
    assert world.scanner.bytes_open == 0


def test_python_makes_only_the_pages_that_need_a_stalled_shard():
    world = RoutedWorld(2, "g10002")
    world.scanner.stalled.add("g10002-1", None)
    is_healthy = [key_hash(tag[1:-1]) % 2 == 0 for tag in TAGS]
    assert set(is_healthy) == {False, True}
    assert [world.offer(call, prefix=tag) for call, tag in enumerate(TAGS)] == is_healthy
    assert not world.offer(9)
    world.scanner.stalled.discard("g10002-1", None)
    assert world.offer(9)


@pytest.mark.parametrize(
    "follower", [Reply(code=Status.UNAVAILABLE, locked=True, knows_stuck=True), Reply(code=Status.UNAVAILABLE)]
)
async def test_page_that_waits_for_a_lock_leaves_other_pages_on_the_router(follower):
    world = RoutedWorld()
    is_routed = []

    def lock_one_range(request):
        if request.scan.start != b"x":
            return None
        is_routed.append(world.offer(prefix=b"{ann}"))
        world.router.forget(1, 0)
        if len(is_routed) > 6:
            return None
        return (
            Reply(code=Status.UNAVAILABLE, locked=True, knows_stuck=True)
            if world.asked[-1][0] == NODES[0]
            else follower
        )

    world.script = lock_one_range
    assert (await world.page(prefix=b"x")).count == 5
    assert is_routed == [True] * 8
    waits = [request.scan.count_only and not request.scan.fails_if_stuck for _, request in world.asked]
    assert waits == [False] * 2 + [True] * 5 + [False]


def test_a_silent_node_leaves_python_half_of_the_time():
    world = RoutedWorld()
    assert world.offer(remaining_ms=1_020)
    assert world.router.expire(0) == 500_000
    world.router.expire(500_000)
    assert [response for _, response, _ in world.router.take_done()] == [None]
    assert world.scanner.bytes_open == 0


def test_a_scan_needs_the_permission_to_read_its_table():
    world = RoutedWorld()
    world.router.allow_all(False)
    world.router.allow("Bearer writer", "default", writes=True, now_us=0)
    world.router.allow("Bearer other", "orders", writes=False, now_us=0)
    world.router.allow("Bearer reader", "default", writes=False, now_us=0)
    authorization = [None, "Bearer writer", "Bearer other", "Bearer reader"]
    assert [world.offer(authorization=one) for one in authorization] == [False, False, False, True]


def test_python_makes_the_spans_of_traced_scans():
    world = RoutedWorld(has_spans=True)
    assert not world.offer(ctx={"traceparent": f"00-{7:032x}-{7:016x}-01"})
    assert world.offer()


@pytest.mark.parametrize(
    ("options", "is_routed"),
    [({}, True), ({"services": ["regatta.v1.Cluster"]}, False), ({"limits": {"default": GrantLimits(0, 0, 9)}}, False)],
)
async def test_the_router_leaves_restricted_calls_to_python(options, is_routed):
    """The first page exceeds the limit. Armada's tokens are not valid for `Kv`."""
    world, holder = RoutedWorld(), KnownCredential("app", {"default": Right.READ}, **options)
    world.dispatcher.permissions.credentials = SimpleNamespace(
        is_enforced=True, holder=lambda _: holder, anonymous=holder, valid_ms=lambda _: 1_000
    )
    world.fast_path.now_us = lambda: 0
    world.router.allow_all(False)
    PRESENTED.set("Bearer app")
    assert (await world.page()).count == len(ROWS)
    assert world.offer(authorization="Bearer app") == is_routed
