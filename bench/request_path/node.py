"""The storage node's stages of `stages.py`: at a leader from a frame of operations to a frame of replies, and at a
follower from log entries to rows.

The leader has a real Raft host, real files and RocksDB, but each group has a single voter. So puts are appended,
synced, committed and applied as usual, only without followers. The follower's stage begins with the entries that its
Raft host has delivered.
"""

from __future__ import annotations

import asyncio
import itertools
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import flotta_native
from flotta_consensus.api import Members, replica_id
from flotta_consensus.core.clock_bounds import PeerClocks
from flotta_consensus.core.driver import Driver
from flotta_consensus.core.effects import SendSnapshot
from flotta_consensus.group_host import GroupHost
from flotta_proto.flotta.storage_pb2 import GET, PUT, Operation, OperationFrame, ReplyFrame
from flotta_proto.kvdb.gateway_pb2 import EVENTUAL, Status
from flotta_replica.engine.rocks_engine import RocksEngine
from flotta_replica.machine import Machine
from flotta_runtime.clock import SYSTEM_CLOCK
from flotta_runtime.metrics import Metrics
from flotta_storage.cluster.map_model import MapModel
from flotta_storage.cluster.stamps import Stamps, SteadyClock
from flotta_storage.command_registry import new_registry
from flotta_storage.core.commands import new_shard_rows
from flotta_storage.core.limits import Limits
from flotta_storage.core.writes import write_payload
from flotta_storage.metrics.node_metrics import NodeMetrics
from flotta_storage.reads.turn_reads import TurnReads
from flotta_storage.replicas.replica_table import Replica, ReplicaTable
from flotta_storage.requests.budget import Budget
from flotta_storage.requests.connection import Connection
from flotta_storage.requests.deadlines import Deadlines
from flotta_storage.requests.hints import Hints
from flotta_storage.requests.request_handler import RequestHandler
from flotta_storage.requests.shard_access import ShardAccess
from flotta_storage.scans.scan_requests import ShardScanner
from flotta_storage.watches.history import Histories

from bench.harness.shapes import request_id
from bench.request_path.inputs import EPOCH, SHARDS, VALUE, all_keys, random_keys, runs, shard_id_of


class NoPeers:
    """A transport without peers."""

    def attach(self, receiver: object, incoming_dir: Path, host: object) -> None: ...

    def detach(self) -> None: ...

    def send(self, node_num: int, frame: bytes) -> None:
        raise RuntimeError("a group of one voter has no peers")

    async def send_snapshot(self, offer: SendSnapshot, path: Path, progress: object) -> bool:
        return False

    async def run(self) -> None:
        await asyncio.Event().wait()


class Node:
    """A storage node with one voter for each shard."""

    def __init__(self, folder: Path) -> None:
        self.engine = RocksEngine(folder / "rocks")
        transport = NoPeers()
        self.host = GroupHost.open(folder, 1, {}, transport)
        self._running = asyncio.create_task(self.host.run())
        self.replicas = ReplicaTable()
        hints = Hints(MapModel(), "node-1")
        stamps = Stamps(SteadyClock(SYSTEM_CLOCK), PeerClocks(), 500, "node-1")
        budget = Budget(100_000, 1 << 30)
        deadlines = Deadlines()
        telemetry = NodeMetrics(Metrics("bench"))
        shards = ShardAccess(self.replicas, hints, stamps, budget, Limits(), deadlines, lambda node_nums: 0)
        shards.groups = self.host
        self.handler = RequestHandler(shards, telemetry)
        loop = asyncio.get_running_loop()
        reads = TurnReads(shards, lambda end: loop.call_soon(end))
        scans = ShardScanner(shards, lambda end: loop.call_soon(end))
        self.handler.attach(reads, scans, parts={})
        self._connection = Connection(budget, telemetry, lambda: loop.call_soon(self._send))
        self._asked = 0
        self._sent: list[bytes] = []
        self._done: asyncio.Future[bytes] = loop.create_future()

    async def open(self) -> None:
        registry = new_registry()
        elected = asyncio.Semaphore(0)
        self.host.on_role(lambda change: elected.release() if change.is_leader else None)
        for number in range(SHARDS):
            group, replica, shard_id = 100 + number, replica_id(1, number + 1), f"shard-{number}"
            rows = new_shard_rows(shard_id, "default", number, SHARDS)
            machine = Machine.create(self.engine, f"g{group}", registry, members=Members((replica,)), rows=rows)
            await self.host.create_group(group, replica, [replica], machine)
            self.host.campaign(group)
            self.replicas.add(Replica(shard_id, group, replica, machine))
            self.replicas.histories.begin(group, machine)
        for _ in self.replicas:
            await elected.acquire()

    async def execute(self, frame: bytes) -> bytes:
        """Handle one frame and return all its replies, which leave together as on a link."""
        self._done = asyncio.get_running_loop().create_future()
        operations = OperationFrame.FromString(frame).operations
        self._asked += len(operations)
        self.handler.handle(operations, self._connection.answer)
        return await self._done

    def _send(self) -> None:
        while (frame := self._connection.take()) is not None:
            self._sent.append(frame.SerializeToString())
            self._connection.sent()
        if self._sent and self._connection.answered == self._asked:
            sent, self._sent = self._sent, []
            self._done.set_result(b"".join(sent))  # protobuf joins frames that follow each other

    async def close(self) -> None:
        await self.host.close()
        await self._running
        self.engine.close()


class LeaderPuts:
    """Puts, answered once they are synced and applied."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._frames: list[bytes] = []
        self._answers: list[bytes] = []
        self._expected = 0
        self._calls = itertools.count(1)

    @classmethod
    async def start(cls, folder: Path) -> LeaderPuts:
        node = Node(folder)
        await node.open()
        stage = cls(node)
        await stage.fill()
        return stage

    async def fill(self) -> None:
        """Put every key before the measurement."""
        for keys in runs(all_keys(), 500):
            await self._node.execute(OperationFrame(operations=[self.put(key) for key in keys]).SerializeToString())

    def put(self, key: bytes) -> Operation:
        return Operation(
            call=next(self._calls),
            kind=PUT,
            key=key,
            value=VALUE,
            shard_id=shard_id_of(key),
            epoch=EPOCH,
            deadline_ms=5_000,
        )

    def operation(self, key: bytes) -> Operation:
        return self.put(key)

    async def load(self, operations: int, batch: int) -> None:
        self._expected = operations
        self._answers = []
        self._frames = [
            OperationFrame(operations=[self.operation(key) for key in keys]).SerializeToString()
            for keys in runs(random_keys(operations), batch)
        ]

    async def run(self) -> None:
        for frame in self._frames:
            self._answers.append(await self._node.execute(frame))

    def check(self) -> None:
        codes = [reply.code for answer in self._answers for reply in ReplyFrame.FromString(answer).replies]
        if codes != [Status.OK] * self._expected:
            raise SystemExit(f"error: {self._expected} operations, answers {set(codes)} of {len(codes)}")

    async def close(self) -> None:
        await self._node.close()


class LeaderPutsWithIds(LeaderPuts):
    """Puts with request ids."""

    def operation(self, key: bytes) -> Operation:
        operation = self.put(key)
        operation.request_id = request_id()
        return operation


class StrongGets(LeaderPuts):
    """STRONG gets: read barrier, one read of all rows, replies."""

    def operation(self, key: bytes) -> Operation:
        return Operation(
            call=next(self._calls), kind=GET, key=key, shard_id=shard_id_of(key), epoch=EPOCH, deadline_ms=1_500
        )


class EventualGets(LeaderPuts):
    """EVENTUAL gets, without a read barrier."""

    def operation(self, key: bytes) -> Operation:
        return Operation(
            call=next(self._calls),
            kind=GET,
            key=key,
            shard_id=shard_id_of(key),
            epoch=EPOCH,
            deadline_ms=1_500,
            consistency=EVENTUAL,
        )


class ScriptedHost:
    """A Raft host of a follower that delivers prepared entries."""

    def __init__(self) -> None:
        self.applies: list[tuple[int, int, int, int, int, bytes]] = []

    def groups(self) -> list[int]:
        return [100]

    def pending_install(self, group: int) -> None:
        return None

    def poll(self) -> Any:
        applies, self.applies = self.applies, []
        return SimpleNamespace(
            messages=(), answers=(), snapshot_messages=(), applies=applies, roles=(), reads=(), dropped=(),
            snapshots_wanted=(), compactions_wanted=(), events=(), undecided=(), more=False,
        )  # fmt: skip


class FollowerApply:
    """Committed puts of one shard, applied to the rows."""

    def __init__(self, folder: Path) -> None:
        self._engine = RocksEngine(folder / "rocks")
        rows = new_shard_rows("shard-0", "default", 0, 1)
        members = Members((replica_id(1, 1), replica_id(2, 1)))
        self._machine = Machine.create(self._engine, "g100", new_registry(), members=members, rows=rows)
        Histories().begin(100, self._machine)
        self._host = ScriptedHost()
        self._driver = Driver(cast("Any", self._host), send=lambda node, frame: None)
        self._driver.open_group(100, self._machine)
        self._batches: list[list[tuple[int, int, int, int, int, bytes]]] = []
        self._last = 0

    @classmethod
    async def start(cls, folder: Path) -> FollowerApply:
        return cls(folder)

    def request_id(self) -> str:
        return ""

    async def load(self, operations: int, batch: int) -> None:
        index = self._machine.applied_index()
        now_ms = SYSTEM_CLOCK.wall_ms()
        self._batches = []
        for keys in runs(random_keys(operations), batch):
            items = []
            for key in keys:
                index += 1
                payload = write_payload(now_ms, key, VALUE, False, EPOCH, 0, 0, False, self.request_id())
                items.append((100, index, 2, 0, flotta_native.APPLY_NORMAL, payload))
            self._batches.append(items)
        self._last = index

    async def run(self) -> None:
        for batch in self._batches:
            self._host.applies = batch
            self._driver.turn(0)

    def check(self) -> None:
        if self._machine.applied_index() != self._last:
            raise SystemExit(f"error: applied {self._machine.applied_index()} of {self._last}")

    async def close(self) -> None:
        self._engine.close()


class FollowerApplyWithIds(FollowerApply):
    """Committed puts with request ids."""

    def request_id(self) -> str:
        return request_id()
