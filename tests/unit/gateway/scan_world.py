"""Shards that hold rows and answer scans as storage nodes do, behind a real dispatcher; they can be split at will."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from types import SimpleNamespace
from typing import Any, cast

from flotta_cluster.hashing import DEFAULT_TABLE, shard_name, table_key_hash
from flotta_cluster.shard_map import ShardMap
from flotta_gateway.dispatch.call import GatewayCall, StorageLinks
from flotta_gateway.dispatch.dispatcher import Dispatcher
from flotta_gateway.dispatch.fast_path_requests import FastPathRequests
from flotta_gateway.dispatch.permissions import Permissions
from flotta_gateway.dispatch.storage_link import Attempt
from flotta_gateway.dispatch.tenant_rates import TenantRates
from flotta_gateway.faces.flotta.scans import page
from flotta_gateway.routing import Routing
from flotta_gateway.scans.scanner import Scanner
from flotta_gateway.settings import GatewaySettings
from flotta_native import FastPathRouter
from flotta_proto.flotta.kv_pb2 import ScanRequest, ScanResponse
from flotta_proto.flotta.storage_pb2 import LINEARIZABLE, SCAN_SHARDS, Operation, Reply
from flotta_proto.kvdb import coordinator_pb2 as pb
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_replica.merged_keys import KeyRanges
from flotta_runtime.clock import SYSTEM_CLOCK
from flotta_storage.core import keys
from flotta_storage.core.rows import encode_row
from flotta_storage.core.shard_state import ShardState

from tests.harness.storage.native_reader import read_part
from tests.unit.gateway.gateway_support import NODES, Observer, face_context

Answer = Callable[[Operation], Reply | None]


class SortedView:
    """Rows of one shard."""

    def __init__(self, rows: dict[bytes, bytes]) -> None:
        self._rows = sorted((keys.data_key(key), encode_row(1, 1, 1, 0, value)) for key, value in rows.items())

    def stream_ranges(self, ranges: KeyRanges) -> Any:
        low, high = ranges.outer_bounds()
        rows = [row for row in self._rows if low <= row[0] < high]
        return iter(rows[::-1] if ranges.reverse else rows)


class Node:
    """Answers what it is handed in the next pass of the loop."""

    is_up = True
    requests_open = 0

    def __init__(self, address: str, world: ScanWorld) -> None:
        self.address = address
        self._world = world

    def submit(self, attempts: Sequence[Attempt[GatewayCall]]) -> None:
        asyncio.get_running_loop().call_soon(self._answer, list(attempts))

    def _answer(self, attempts: Sequence[Attempt[GatewayCall]]) -> None:
        answered = []
        for attempt in attempts:
            reply = self._world.carry_out(self.address, Operation.FromString(attempt.payload))
            if reply is not None:
                answered.append((attempt, reply))
        self._world.dispatcher.replied(self.address, answered)

    def forget(self, attempt: Attempt[GatewayCall]) -> bool:
        return True


class ScanWorld:
    """`shards` shards over `rows`, all led by the first node. `script` answers instead of the shards where it does not
    return None; `steps_max` ends a piece after so many steps of `step_rows`, as a busy node does. Clients use a
    `table` id as its name, too."""

    answered = True

    def __init__(
        self,
        rows: dict[bytes, bytes],
        shards: int = 3,
        admission: TenantRates | None = None,
        memory_bytes_max: int = 256 << 20,
        fast_path: FastPathRequests | None = None,
        table: str = DEFAULT_TABLE,
        router: FastPathRouter | None = None,
        permissions: Permissions | None = None,
    ) -> None:
        self.table = table
        self.rows = rows
        self.classes = {shard_name(table, index): (index, shards) for index in range(shards)}
        self.epochs = dict.fromkeys(self.classes, 1)
        self.asked: list[tuple[str, Operation]] = []
        self.script: Answer = lambda request: None
        self.steps_max = 0
        self.step_rows = 128
        self.refreshes = 0
        self.current = ShardMap()
        self.publish(shards)
        self._nodes = {address: Node(address, self) for address in NODES}
        settings = GatewaySettings(internal_token="t", requests_max=2_000)
        links = cast("StorageLinks", self)
        self.dispatcher = Dispatcher(
            self, links, Observer(), SYSTEM_CLOCK, lambda: 0.5, settings, admission, None, permissions, fast_path
        )
        self.router = router or FastPathRouter()
        self.router.limit_pages(settings.scan_rows_max, settings.scan_page_bytes_max, memory_bytes_max)
        routing = Routing(self.dispatcher, self, SYSTEM_CLOCK, admission)
        self.scanner = Scanner(routing, self.router, memory_bytes_max)
        self.gateway = face_context(routing, self.scanner, settings)

    def publish(self, num_shards: int) -> None:
        """A new map: that many shards to route to, and records of all there are."""
        self.num_shards = num_shards
        state = pb.ClusterState(map_version=self.current.version + 1, cluster_id="c")
        if self.table == DEFAULT_TABLE:
            state.partitioning.num_shards = num_shards
        else:
            state.tables.add(table_id=self.table, name=self.table, num_shards=num_shards)
        for number, address in enumerate(NODES):
            state.nodes[f"node-{number}"].CopyFrom(pb.NodeRecord(node_id=f"node-{number}", address=address))
        for shard_id, epoch in self.epochs.items():
            record = pb.ShardRecord(shard_id=shard_id, leader="node-0", epoch=epoch, replicas=["node-0", "node-1"])
            if self.table != DEFAULT_TABLE:
                record.detail.table = self.table
            state.shards[shard_id].CopyFrom(record)
        self.current = self.current.with_state(state)

    def split(self, shard_id: str, into: int) -> None:
        """One shard becomes so many; the map still routes as before."""
        index, count = self.classes[shard_id]
        for child in range(into):
            name = shard_name(self.table, index + child * count)
            self.classes[name] = (index + child * count, count * into)
            self.epochs[name] = self.epochs.get(name, 0) + 1
        self.publish(self.num_shards)

    def refresh_soon(self) -> None:
        self.refreshes += 1

    def link_to(self, address: str) -> Node:
        return self._nodes[address]

    def carry_out(self, address: str, request: Operation) -> Reply | None:
        self.asked.append((address, request))
        said = self.script(request)
        if said is not None:
            said.call = request.call
            return said
        if request.kind == SCAN_SHARDS:  # as an older release answers
            return Reply(call=request.call, code=Status.INVALID_ARGUMENT)
        if request.shard_id not in self.classes or request.epoch not in (0, self.epochs[request.shard_id]):
            return Reply(call=request.call, code=Status.SHARD_MOVED, shard_id=request.shard_id)
        index, count = self.classes[request.shard_id]
        view = SortedView(
            {key: row for key, row in self.rows.items() if table_key_hash(self.table, key) % count == index}
        )
        state = ShardState(request.shard_id, self.table, 1, index, count, 1)
        part = read_part(view, state, request.scan, steps_max=self.steps_max, step_rows=self.step_rows)
        part.revision, part.guarantee = 300, LINEARIZABLE
        return Reply(call=request.call, code=Status.OK, shard_id=request.shard_id, value=part.SerializeToString())

    async def page(self, timeout_ms: int = 10_000, **fields: Any) -> ScanResponse:
        context = SimpleNamespace(time_remaining=lambda: timeout_ms / 1000, peer=lambda: "client:1")
        return await page(self.gateway, ScanRequest(**fields), context, self.table)

    async def pages(self, between: Callable[[int], object] = lambda number: None, **fields: Any) -> list[ScanResponse]:
        """All of them; `between` is called before each."""
        results: list[ScanResponse] = []
        token = b""
        while not results or token:
            between(len(results))
            results.append(await self.page(page_token=token, **fields))
            assert results[-1].status.code == Status.OK, results[-1].status
            token = results[-1].next_page_token
            assert len(results) < 2_000, "it does not end"
        return results
