"""Index queries that have their barriers are answered as the request handler answers them."""

from dataclasses import replace
from random import Random
from unittest import mock

import pytest
from flotta_cluster.indexes.values import encode_part
from flotta_consensus.api import EntryKind, LogEntry, StateCorrupt
from flotta_proto.flotta import cross_shard_pb2 as cross
from flotta_proto.flotta import storage_pb2 as pb
from flotta_storage.core.index_catalog import IndexPhase, IndexSpec, SecondRules
from flotta_storage.core.shard_state import Stage
from flotta_storage.cross_shard.part_commands import prepare_payloads
from flotta_storage.indexes.build_commands import build_payload, define_payload
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.requests.connection import Connection
from flotta_storage.scans.scan_checks import SCAN_BYTES_MAX

from tests.harness.storage.log_entries import write_payload
from tests.unit.storage.handler_setup import Setup, Silent


class Node:
    """Its shard has the index 7 over the integer `a`."""

    def __init__(self, rules=None, is_built=True):
        self.setup = Setup(bytes_max=64 << 20)
        (self.replica,) = self.setup.replicas
        self.machine = self.replica.machine
        self.connection = Connection(self.setup.budget, Silent(), lambda: None)
        self.put(b"first", b'{"a": 1}')
        self.apply(define_payload(1, [IndexSpec(7, "i", False, (("a", 2, b""),), rules)]))
        while is_built and self.replica.indexes().by_id[7].phase is not IndexPhase.READY:
            self.apply(build_payload(0, 7))

    def apply(self, payload):
        self.machine.apply_many([LogEntry(self.machine.applied_index() + 1, 2, EntryKind.NORMAL, payload)])

    def put(self, key, value, ttl_ms=0):
        self.apply(write_payload(self.setup.stamps.now_ms(), key, value, False, 1, ttl_ms, 0, False, ""))

    def take(self, *requests, ahead=0):
        """The replies, by the place of their request. All other requests must stay in the frame."""
        barrier = pb.ReadBarrier(group_id=100, index=self.machine.applied_index() + ahead)
        frame = pb.OperationFrame(operations=requests, barriers=[barrier])
        for call, request in enumerate(frame.operations):
            request.call = call
        frame.ParseFromString(self.setup.fast_path.take(frame.SerializeToString(), self.connection))
        self.setup.run_passes()
        replies = {}
        while serialised := self.connection.take_serialised():
            replies |= {reply.call: reply for reply in pb.ReplyFrame.FromString(serialised).replies}
        replies |= {reply.call: reply for reply in (self.connection.take() or pb.ReplyFrame()).replies}
        self.connection.sent()
        assert sorted([*replies, *(request.call for request in frame.operations)]) == list(range(len(requests)))
        return replies

    def handle(self, request):
        replies = []
        self.setup.handler.handle([request], self.setup.into(replies))
        while self.setup.passes:
            self.setup.passes.pop(0)()
        return replies[0]


def query(shard_id="shard-0", epoch=1, kind=pb.SCAN_INDEX, **fields):
    scan = {"index_id": 7, "rows_max": 2, "bytes_max": 1 << 20} | fields
    return pb.Operation(kind=kind, shard_id=shard_id, epoch=epoch, scan=scan)


def random_query(random):
    return query(
        start=random.choice([b"", b"!", encode_part("", random.randrange(5))]),
        end=random.choice([b"", encode_part("", random.randrange(9))]),
        reverse=random.random() < 0.5,
        **{random.choice(["keys_only", "count_only"]): random.random() < 0.4},
        rows_max=random.choice([1, 15, 16, 20, 1_000]),
        bytes_max=random.choice([0, 1, 300, 50_000, 1 << 20]),
    )


@pytest.mark.parametrize("rules", [None, SecondRules(), SecondRules(list_at=0)])
@pytest.mark.parametrize(("padding", "ttl_ms"), [(0, 0), (0, 500), (20_000, 60_000)])
def test_both_paths_give_the_same_replies(rules, padding, ttl_ms):
    node = Node(rules)
    random = Random(padding + ttl_ms)
    for number in range(60):
        value = random.choice([b'{"a": %d}', b'{"a": %d.0}', b'{"a": [%d, 3]}', b'{"b": %d}']) % random.randrange(9)
        node.put(b"k#%d" % number, value + b" " * random.randint(0, padding), random.choice([0, ttl_ms]))
    node.setup.clock.advance(1_000)
    node.put(b"new", b"{}")  # advances group time
    answered = 0
    for _ in range(12):
        requests = [random_query(random) for _ in range(5)]
        for call, reply in node.take(*requests).items():
            requests[call].call = call
            assert reply == node.handle(requests[call])
            answered += 1
    assert answered > 50
    assert (node.setup.budget.requests, node.setup.budget.bytes) == (0, 0)


@pytest.mark.parametrize(
    "fields",
    [
        {"epoch": 2},
        {"shard_id": "shard-9"},
        {"index_id": 8},
        {"rows_max": 0},
        {"rows_max": 1 << 31},
        {"bytes_max": SCAN_BYTES_MAX + 1},
        {"start": bytes(10_000)},
        {"heads": [b"i:a2#", b"i:a1#"]},
        {"positions_only": True},
    ],
)
def test_an_invalid_query_is_left_to_the_request_handler(fields):
    node = Node()
    assert list(node.take(query(), query(**fields), query())) == [0, 2]
    assert node.replica.reads == 2


def test_an_unusual_shard_is_left_to_the_request_handler():
    assert not Node(is_built=False).take(query())
    node = Node()
    assert not node.take(query(), ahead=1)
    assert node.setup.groups.caught_up == [100]
    sealed = replace(node.replica.state(), stage=Stage.SEALED)
    node.machine.version += 1  # as the entry of a seal does
    with mock.patch.object(Replica, "state", return_value=sealed):
        assert not node.take(query())
    assert node.take(query())
    node.setup.budget.answered(0, 0, held=node.setup.budget.bytes_max // 2 + 1)
    assert not node.take(query()), "scans have half of the budget"


def test_a_corrupt_or_overdue_row_is_left_to_the_request_handler():
    node = Node()
    with mock.patch.object(node.machine.view(), "multi_get", side_effect=StateCorrupt("a bad block")):
        assert not node.take(query())
    node.put(b"short", b'{"a": 2}', ttl_ms=500)
    assert node.take(query())
    node.setup.clock.advance(501)
    assert not node.take(query()) and not node.take(query(count_only=True))


@pytest.mark.parametrize("count_only", [False, True])
def test_an_open_part_stops_only_the_queries_that_it_changes(count_only):
    node = Node()
    node.put(b"other", b'{"a": 3}')
    txn = {"success": [{"put": {"key": b"first", "value": b'{"a": 5}'}}]}
    prepare = cross.Prepare(attempt={"id": bytes(16)}, group=100, epoch=1, txn=txn)
    node.apply(prepare_payloads[2](node.setup.stamps.now_ms(), prepare.SerializeToString()))
    heads = [encode_part("", value) for value in (1, 3, 5)]
    replies = node.take(*(query(kind=pb.SCAN_EXTENDED, heads=[head], count_only=count_only) for head in heads))
    assert {call: pb.ScanPart.FromString(reply.value).count for call, reply in replies.items()} == {1: 1}
