"""The router takes the index queries that bring their range, or whose range it has cached."""

import zlib
from unittest.mock import patch

import pytest
from flotta_cluster.hashing import shard_index
from flotta_cluster.indexes.queries import set_range
from flotta_cluster.indexes.values import encode_part
from flotta_consensus.api import EntryKind, LogEntry
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.flotta.indexes_pb2 import QueryRequest
from flotta_proto.flotta.kv_pb2 import ScanRequest
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_storage.core.index_catalog import IndexSpec
from flotta_storage.indexes.build_commands import build_payload, define_payload

from tests.harness.gateway.page_tokens import token_of
from tests.unit.storage.merging_nodes import KEYS, MergingNodes, keys_in

pytestmark = pytest.mark.slow

INDEX = IndexDefinition(fields=[{"path": "a", "type": "INT"}])


class QueriedNodes(MergingNodes):
    def __init__(self, shards, nodes):
        super().__init__(shards, nodes)
        self.router.serve(["/flotta.indexes.v1.IndexQueries/QueryExtended"])
        self.query = {}
        self.index = INDEX
        self.route(shards, indexes={"i": (7, b"definition")})

    def apply(self, payload):
        for machine in (replica.machine for replica in self.replicas):
            machine.apply_many([LogEntry(machine.applied_index() + 1, 2, EntryKind.NORMAL, payload)])

    def offer(self, **fields):
        query = QueryRequest(table="default", index="i", scan=fields, **self.query)
        set_range(query, self.index, b"definition")
        return self.router.offer(1, 0, query.SerializeToString(), now_us=0)


@pytest.mark.parametrize(("shards", "nodes"), [(1, 1), (8, 1), (8, 3)])
def test_pages_follow_the_index(shards, nodes):
    world, valid = QueriedNodes(shards, nodes), KEYS[:300]
    for key in valid:
        world.put(key, b'{"a": %d}' % (int(key) % 13))
    world.apply(define_payload(1, [IndexSpec(7, "i", False, (("a", 2, b""),))]))
    assert world.page() is None
    world.apply(build_payload(0, 7))
    expected = sorted(valid, key=lambda key: int(key) % 13)
    for limits in ({"limit": 17}, {"limit_bytes": 2_000}, {}):
        assert keys_in(world.pages(**limits)) == expected == keys_in(world.pages(reverse=True, **limits))[::-1]
    assert world.page(count_only=True).count == len(valid)
    assert (world.page().index_definition, world.page().has_invalid_rows) == (b"definition", True)
    token = world.page(limit=1).next_page_token
    assert token == b"7:" + token_of(ScanRequest(start=b"-:#"), b"i:a0#013")
    assert not world.offer(page_token=b"8" + token[1:]) and not world.offer(prefix=b"0")
    for key in KEYS[300:]:
        world.put(key, b"{}")
    assert not world.page(limit=1).has_invalid_rows
    world.put(b"misfit", b'{"a": "text"}')
    assert world.page(limit=1).has_invalid_rows and world.page(count_only=True).has_invalid_rows
    if nodes == 1:
        page = world.page(lambda: world.put(expected[-1], b"{}"))
        assert keys_in([page])[-1] == expected[-1], "later steps read the rows of the first one's state"


@pytest.mark.parametrize(("shards", "nodes"), [(1, 1), (8, 3)])
def test_any_of_merges_its_values_in_all_shards(shards, nodes):
    world = QueriedNodes(shards, nodes)
    for key in KEYS:
        world.put(key, b'{"a": %d}' % (int(key) % 13))
    world.apply(define_payload(1, [IndexSpec(7, "i", False, (("a", 2, b""),))]))
    for _ in range(2):
        world.apply(build_payload(0, 7))
    heads = [encode_part("", value) for value in (2, 5, 11)]
    world.query = {"values": [b""], "any_of": [{"values": [*heads[::-1], heads[0]]}]}
    expected = [key for key in KEYS if int(key) % 13 in (2, 5, 11)]
    assert keys_in(world.pages(limit=17)) == expected == keys_in(world.pages(reverse=True, limit=17))[::-1]
    assert [world.page(count_only=True, count_limit=limit).count for limit in (0, 9)] == [len(expected), 9]
    token_head = b"7:%08x:" % zlib.crc32(b"\n".join(heads))
    assert world.page(limit=1).next_page_token == token_head + token_of(ScanRequest(), expected[1])
    assert not world.page(limit=1).sort_keys
    for reverse, rest in ((False, expected[40:]), (True, expected[:40][::-1])):
        pages = world.pages(seek=expected[40], reverse=reverse, limit=17)
        assert keys_in(pages) == [sort_key for page in pages for sort_key in page.sort_keys] == rest


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"range": {"index_definition": b"earlier"}},
        {"range": {"index_definition": b"definition", "start": bytes(3 << 20)}},
        {"range": {"index_definition": b"definition"}, "snapshot": {}},
        {"range": {"index_definition": b"definition"}, "wants_positions": True},
    ],
)
def test_router_takes_only_a_range_of_the_present_index_and_rows(fields):
    query = QueryRequest(table="default", index="i", **fields)
    assert not QueriedNodes(1, 1).router.offer(1, 0, query.SerializeToString(), now_us=0)


def test_router_takes_the_conditions_whose_range_it_was_given():
    world = QueriedNodes(1, 1)

    def is_taken(number, value, **scan):
        query = QueryRequest(table="default", index="i", values=[encode_part("", value)], scan=scan)
        return world.router.offer(number, 0, query.SerializeToString(), now_us=0)

    known = QueryRequest(table="default", index="i", values=[encode_part("", 5)], scan={"limit": 3})
    set_range(known, INDEX, b"definition")
    world.router.remember_range(known.SerializeToString())
    assert is_taken(1, 5, reverse=True) and not is_taken(2, 6)
    world.route(1, indexes={"i": (8, b"replaced")})
    assert not is_taken(3, 5)


@pytest.mark.parametrize("scan", [{"heads": [b"b#", b"a#"]}, {"start": bytes(5_000)}])
def test_invalid_range_fails_only_its_own_query(scan):
    world = QueriedNodes(2, 1)
    world.apply(define_payload(1, [IndexSpec(7, "i", False, (("a", 2, b""),))]))
    for _ in range(2):
        world.apply(build_payload(0, 7))
    query = QueryRequest(table="default", index="i", range={"index_definition": b"definition", **scan})
    with patch.object(world, "offer", lambda: world.router.offer(1, 0, query.SerializeToString(), now_us=0)):
        assert world.page() is None
    assert [reply.code for reply in world.replies] == [Status.INVALID_ARGUMENT]
    assert world.page().status.code == Status.OK


@pytest.mark.parametrize(("value", "tag"), [("x{a b}", b"a b"), ("a}", b"a}"), (12, b"i:b12#"), (b"{\xff}", b"\xff")])
def test_query_of_one_tag_asks_its_shard(value, tag):
    world = QueriedNodes(4, 1)
    world.route(4, True, indexes={"i": (7, b"definition")})
    world.index = IndexDefinition(fields=[{"path": "$tag", "type": "STR"}])
    world.query = {"values": [encode_part("", value)]}
    assert world.offer()
    ((_, frame),) = world.router.take_frames()
    (sent,) = pb.OperationFrame.FromString(frame).operations
    assert (sent.kind, sent.shard_id, sent.scan.index_id) == (pb.SCAN_INDEX, f"shard-{shard_index(tag, 4)}", 7)
