"""Real request handlers behind the native router, for scans that ask each node once."""

from flotta_cluster.hashing import key_hash
from flotta_consensus.api import EntryKind, LogEntry, Members
from flotta_embedded.testing import SimEngine
from flotta_gateway.core.scans import COUNT_ROWS
from flotta_native import FastPathRouter
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.flotta.kv_pb2 import ScanRequest, ScanResponse
from flotta_replica.machine import Machine
from flotta_storage.command_registry import new_registry
from flotta_storage.core.commands import new_shard_rows
from flotta_storage.replicas.replica_table import Replica

from tests.harness.storage.log_entries import write_payload
from tests.unit.storage.handler_setup import Setup

KEYS = [b"%03d" % number for number in range(400)]


class MergingNodes:
    def __init__(self, shards=8, nodes=3):
        self.nodes, self.replicas, self.replies = [Setup(bytes_max=64 << 20) for _ in range(nodes)], [], []
        self.counted_rows_max = COUNT_ROWS  # stands in for the router's constant
        self.router = FastPathRouter()
        self.router.limit_pages(10_000, 4 << 20, 256 << 20)
        self.router.serve(["/flotta.kv.v1.Kv/Scan"])
        self.router.allow_all(True)
        for index in range(shards):
            rows = new_shard_rows(f"shard-{index}", "default", index, shards)
            machine = Machine.create(SimEngine(), "g", new_registry(), members=Members((1,)), rows=rows)
            self.replicas.append(Replica(f"shard-{index}", 100 + index, 1, machine))
            self.nodes[index % nodes].replicas.add(self.replicas[-1])
            self.router.add_link(index % nodes, str(index % nodes))
        self.route(shards)
        for key in KEYS:
            self.put(key, key)

    def route(self, shards, has_tags=False, **options):
        heads = [pb.Operation(shard_id=f"shard-{index}", epoch=1).SerializeToString() for index in range(shards)]
        addresses = [str(index % len(self.nodes)) for index in range(shards)]
        routes = [(head, address, (address,), shards, 0) for head, address in zip(heads, addresses, strict=True)]
        self.router.set_table("default", has_tags, routes, list(range(shards)), **options)

    def put(self, key, value, ttl_ms=0):
        machine = self.replicas[key_hash(key) % len(self.replicas)].machine
        payload = write_payload(self.nodes[0].stamps.now_ms(), key, value, False, 1, ttl_ms, 0, False, "")
        machine.apply_many([LogEntry(machine.applied_index() + 1, 2, EntryKind.NORMAL, payload)])

    def advance(self, ms):
        for node in self.nodes:
            node.clock.advance(ms)

    def offer(self, **fields):
        return self.router.offer(1, 0, ScanRequest(**fields).SerializeToString(), now_us=0)

    def page(self, after_step=lambda: None, barriers=(), **fields):
        """None if the gateway's Python has to make the page."""
        assert self.offer(**fields)
        self.replies = []
        for link, frame in self.router.take_frames():
            node, replies = self.nodes[link], []
            requests = pb.OperationFrame.FromString(frame).operations
            for request in requests:
                self._limit_count(request.scan)
            node.handler.handle(requests, node.into(replies), 0, barriers)
            while node.passes:
                node.passes.pop(0)()
                after_step()
            assert (node.budget.requests, node.budget.bytes) == (0, 0)
            self.router.replied(link, pb.ReplyFrame(replies=replies).SerializeToString(), 0)
            self.replies += replies
        ((_, response, _),) = self.router.take_done()
        assert (self.router.calls_open(), self.router.bytes_open(), self.router.page_bytes()) == (0, 0, 0)
        return response and ScanResponse.FromString(response)

    def _limit_count(self, scan):
        excess = scan.rows_max - self.counted_rows_max
        if scan.count_only and excess > 0:
            scan.rows_max -= excess
            scan.remembered_rows_max += excess

    def pages(self, **fields):
        pages = [self.page(**fields)]
        while token := pages[-1].next_page_token:
            pages.append(self.page(page_token=token, **fields))
        return pages


def keys_in(pages):
    return [entry.key for page in pages for entry in page.entries]
