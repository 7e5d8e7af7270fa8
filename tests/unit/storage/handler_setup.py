"""The request handler over a scripted Raft host, with all that it hands requests to."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from flotta_consensus.api import (
    AnsweredByHost,
    AnswerPlan,
    Committed,
    EntryKind,
    LogEntry,
    Members,
    Outcome,
    ReadOutcome,
    ReadReady,
    Rejected,
    RejectReason,
    RoleChange,
)
from flotta_consensus.core.clock_bounds import PeerClocks
from flotta_consensus.groups import Groups
from flotta_consensus.levels import LEVEL
from flotta_embedded.testing import SimEngine
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.kvdb import coordinator_pb2
from flotta_replica.machine import Machine
from flotta_runtime.monitoring.spans import Tracer
from flotta_storage.calls.call_requests import Calls
from flotta_storage.cluster.map_model import MapModel
from flotta_storage.command_registry import new_registry
from flotta_storage.core.commands import new_shard_rows
from flotta_storage.core.limits import Limits
from flotta_storage.locks.lock_requests import Locks
from flotta_storage.queues.take_requests import Takes
from flotta_storage.reads.turn_reads import TurnReads
from flotta_storage.replicas.replica_table import Replica, ReplicaTable
from flotta_storage.replicas.stamps import Stamps, SteadyClock
from flotta_storage.request_path import request_parts
from flotta_storage.requests.budget import Budget
from flotta_storage.requests.connection import Answer, Connection
from flotta_storage.requests.deadlines import Deadlines
from flotta_storage.requests.hints import Hints
from flotta_storage.requests.shard_access import ShardAccess
from flotta_storage.scans.scan_requests import ShardScanner
from flotta_storage.serving.fast_path_reads import FastPathReads
from flotta_storage.serving.request_handler import RequestHandler
from flotta_storage.serving.tracing import RequestTracer
from flotta_storage.views.view_requests import Views
from flotta_storage.watches.watch_requests import ShardWatches
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from tests.harness.manual_clock import ManualClock


class ScriptedGroups:
    """Commits at once by default; `outcome` and `read_outcome` script anything else."""

    def __init__(self, machine: Machine, clock: ManualClock) -> None:
        self.machine = machine
        self.clock = clock
        self.proposals: list[tuple[int, int]] = []  # (payloads, timeout_ms) per call
        self.barriers: list[int] = []
        self.outcome: Outcome | None = None
        self.read_outcome: ReadOutcome | None = None
        self.leads = True
        self.term = 2
        self.fresh: int | None = None
        self.on_barrier: Callable[[], object] = lambda: None  # what is applied while a barrier is under way
        self.plans: list[AnswerPlan] = []
        self.caught_up: list[int] = []
        self.wanted: list[int] = []
        self.with_readers: set[int] = set()
        self.index_offset = 0  # what the host's answers are off by
        self.lag_entries = 0

    def propose_many_with(
        self, group: int, payloads: Sequence[bytes], done: Any, timeout_ms: int, plan: AnswerPlan | None = None
    ) -> None:
        self.proposals.append((len(payloads), timeout_ms))
        refusal = None if self.leads else Rejected(RejectReason.NOT_LEADER, 2 << 32 | 1)
        if (outcome := self.outcome or refusal) is not None:
            done([outcome] * len(payloads))
            return
        at = self.machine.applied_index()
        entries = [LogEntry(at + 1 + n, self.term, EntryKind.NORMAL, payload) for n, payload in enumerate(payloads)]
        results = self.machine.apply_many(entries)
        calls = [0] * len(entries)
        if plan is not None:
            self.plans.append(plan)
            calls = list(plan.calls)
        done(
            [
                AnsweredByHost(entry.index + self.index_offset, 2, result)
                if call
                else Committed(entry.index, 2, result)
                for entry, result, call in zip(entries, results, calls, strict=True)
            ]
        )

    def propose_in_term(self, group: int, term: int, payload: bytes, done: Any, timeout_ms: int) -> None:
        assert term == self.term
        self.propose_many_with(group, [payload], lambda outcomes: done(*outcomes), timeout_ms)

    def read_barrier_with(self, group: int, done: Any, timeout_ms: int) -> None:
        self.barriers.append(timeout_ms)
        self.on_barrier()
        done(self.read_outcome or ReadReady(self.machine.applied_index()))

    def catch_up(self, *groups: int) -> bool:
        self.caught_up += groups
        return True

    def note_reader(self, group: int) -> None:
        self.with_readers.add(group)

    def want_next(self, group: int) -> None:
        self.wanted.append(group)

    is_leader = Groups.is_leader

    def role(self, group: int) -> RoleChange:
        return RoleChange(group, self.leads, self.term, (1 if self.leads else 2) << 32 | 1)

    def known_commit_index(self, group: int) -> int:
        return self.machine.applied_index() + self.lag_entries

    def last_barrier_ms(self, group: int) -> int | None:
        return self.fresh

    def now_ms(self) -> int:
        return self.clock.monotonic_ms()


async def at_once(work: Callable[[], Any]) -> Any:
    return work()


class Silent:
    completed = 0

    def frame(self, requests: int) -> None:
        self.frames = requests

    def counted(self, requests: int) -> None:
        self.last_requests = requests

    def answered(self, replies: Sequence[pb.Reply]) -> None:
        self.replies = replies

    def done(self, requests: int) -> None:
        self.completed += requests


class Setup:
    def __init__(
        self, requests_max: int = 100, bytes_max: int = 1 << 20, shard_count: int = 1, table: str = "default"
    ) -> None:
        self.clock = ManualClock()
        self.peers = PeerClocks()
        self.stamps = Stamps(SteadyClock(self.clock), self.peers, 500, "node-1")
        engine = SimEngine()
        rows = new_shard_rows("shard-0", table, 0, shard_count)
        machine = Machine.create(engine, "g", new_registry(), members=Members((1 << 32 | 1,)), rows=rows)
        self.groups = ScriptedGroups(machine, self.clock)
        self.budget = Budget(requests_max, bytes_max)
        self.turn: list[Callable[[], None]] = []
        self.timers: list[Callable[[], None]] = []
        self.replicas = replicas = ReplicaTable()
        replicas.add(Replica("shard-0", 100, 1 << 32 | 1, machine))
        self.map = self.model()
        hints = Hints(self.map, "node-1")
        deadlines = Deadlines(5_000, 60_000)
        self.spans = InMemorySpanExporter()
        self.tracer = Tracer(self.spans, "storage", new_processor=SimpleSpanProcessor)
        self.observer = Silent()
        self.level = LEVEL  # of all nodes
        work = self.shards = ShardAccess(
            *(replicas, hints, self.stamps, self.budget, Limits(64), deadlines, lambda _: self.level)
        )
        groups: Any = self.groups
        work.groups = groups
        self.handler = RequestHandler(work, self.observer, RequestTracer(self.tracer))
        self.reads = TurnReads(work, self.turn.append)
        self.passes: list[Callable[[], None]] = []
        self.scans = ShardScanner(work, self.passes.append)
        self.fast_path = FastPathReads(work)
        self.fast_path.attach(self.scans)
        calls = Calls(work, None, at_once)
        later: Any = self.timers.append
        self.views = Views(work, self.scans, self.handler.pauses, lambda _, callback: later(callback))
        locks = Locks(work, lambda _, callback: later(callback))
        self.watches = ShardWatches(work, self.turn.append, lambda _, callback: later(callback))
        self.takes = Takes(work, self.turn.append, lambda _, callback: later(callback))
        self.handler.attach(
            self.reads,
            self.scans,
            request_parts(work, self.handler.locked, calls, self.views, locks, self.watches, self.takes),
        )

    @staticmethod
    def model() -> MapModel:
        model = MapModel()
        nodes = {
            f"node-{n}": coordinator_pb2.NodeRecord(
                node_id=f"node-{n}", address=f"host-{n}:1", detail=coordinator_pb2.NodeDetail(node_num=n)
            )
            for n in (1, 2)
        }
        state = coordinator_pb2.ClusterState(map_version=1, cluster_id="c", nodes=nodes)
        state.shards["shard-9"].CopyFrom(coordinator_pb2.ShardRecord(shard_id="shard-9", leader="node-2"))
        model.take(model.map.with_state(state))
        return model

    def rule(self, options: coordinator_pb2.TableOptions) -> None:
        """An operator does, for `default`."""
        config = coordinator_pb2.PartitioningConfig(num_shards=1, replication_factor=1, options=options)
        version = self.map.version
        delta = coordinator_pb2.ShardMapDelta(
            new_map_version=version + 1, previous_map_version=version, partitioning=config
        )
        following = self.map.map.with_delta(delta)
        assert following is not None
        self.map.take(following, delta)

    def into(self, found: list[pb.Reply]) -> Answer:
        """A connection that sends its replies as they come."""

        def send() -> None:
            while (frame := connection.take()) is not None:
                found.extend(frame.replies)
                connection.sent()

        connection = Connection(self.budget, Silent(), send)
        return connection.answer

    def run(self, *requests: pb.Operation) -> list[pb.Reply]:
        """Handle one frame and end the turn; the replies in call order."""
        results: list[pb.Reply] = []
        for call, request in enumerate(requests):
            request.call = call
            request.shard_id = request.shard_id or "shard-0"
        self.handler.handle(requests, self.into(results))
        self.end_turn()
        return sorted(results, key=lambda reply: reply.call)

    def run_passes(self) -> None:
        self.end_turn()
        while self.passes:
            self.passes.pop(0)()

    def end_turn(self) -> None:
        while self.turn:
            self.turn.pop(0)()


def put(key: bytes = b"k", value: bytes = b"v", **fields: Any) -> pb.Operation:
    return pb.Operation(kind=pb.PUT, key=key, value=value, **fields)


def get(key: bytes = b"k", **fields: Any) -> pb.Operation:
    return pb.Operation(kind=pb.GET, key=key, **fields)
