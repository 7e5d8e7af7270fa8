"""One storage node whose shard splits: the real `ReplicaManager`, early copies, machines and commands, without Raft.

The shard's log and the versions of the map are drawn first. The node then gets both at its own pace, so either may be
ahead. It loses power, installs snapshots, executes entries that never commit, and runs out of disk space.

Checked: each child equals `child_rows` at the split entry, and nothing but its own log changes it afterwards; the
parent keeps those rows until pruning begins; a replica reports READY only when it is up to date; no copy is left over;
no copy begins on a full disk, or continues there beyond its next check; no disk space stays reserved.
A seed takes milliseconds, so this simulator finds what the simulator of whole clusters is too slow for. A few seeds
then check that a whole cluster keeps serving during a split (`progress.py`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from random import Random
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from flotta_consensus.api import EntryKind, LogEntry, Members, NoFailpoints, replica_id
from flotta_embedded.testing import SimEngine
from flotta_proto.flotta.calls_pb2 import CallRound
from flotta_proto.flotta.cluster_pb2 import SplitReadiness
from flotta_proto.kvdb import coordinator_pb2 as pb
from flotta_replica.machine import Machine
from flotta_runtime.process.disk_account import DiskAccount
from flotta_sim.checkers import SafetyViolation
from flotta_sim.clock import Scheduler, stream
from flotta_sim.loop import dispose_loops
from flotta_sim.muted_logs import muted_logs
from flotta_sim.outsider import Outsider
from flotta_sim.transcript import Transcript
from flotta_storage.calls.calls_command import calls_payload
from flotta_storage.cluster.map_model import MapModel
from flotta_storage.command_registry import new_registry
from flotta_storage.core import keys
from flotta_storage.core.commands import new_shard_rows
from flotta_storage.core.replica_decisions import AskMembership, MembershipAnswer
from flotta_storage.core.resharding.open_splits import Child, decode_open_split
from flotta_storage.core.shard_state import read_state
from flotta_storage.deletion.clear_command import clear_payload
from flotta_storage.deletion.expire_command import expire_payload, held_sweep_payload
from flotta_storage.replicas.records import NodeRecords
from flotta_storage.replicas.replica_spaces import group_of_space
from flotta_storage.replicas.replica_table import Replica, ReplicaTable
from flotta_storage.split.child_copies import ChildCopies
from flotta_storage.split.early_copy import EarlyCopy
from flotta_storage.split.split_commands import Split, prune_payload, split_payload
from flotta_storage.upkeep.replica_manager import ReplicaManager, open_machines

from tests.harness.sim.result import RunResult, run_to_result
from tests.harness.storage.log_entries import write_payload
from tests.harness.storage.split_oracle import child_rows, difference
from tests.simulation.worlds.cluster.workloads.clears import few_rows_are_many
from tests.simulation.worlds.split.progress import has_progress_run, run_progress

PARENT, VOTER = 10, replica_id(1, 1)
CANCELLED_GROUP, FIRST_GROUP = 20, 30
KEYS = [b"{%d}%d" % (n % 7, n) + end for n in range(14) for end in (b"", b"\x00")]
REGISTRY = new_registry()
CHECK_BYTES = 100
COPY_STEP = EarlyCopy.step


class Process(Outsider):
    """Its threads end with it."""

    def _later(self, work: Callable[[], None]) -> None:
        super()._later(lambda: None if self.loop.killed else work())


class SplitWorld:
    """Also the node's Raft host, which remembers its groups across crashes."""

    def __init__(self, seed: int, echo: Callable[[str], None] | None) -> None:
        self.rng = rng = stream(seed, "split")
        self.scheduler = Scheduler()
        self.transcript = Transcript(self.scheduler, echo=echo)
        self.table, self.count = rng.choice(("default", "t10001", "g10001")), rng.choice((2, 3))
        self.children = [Child(f"{self.table}-{n}", FIRST_GROUP + n - 1, n, 1 + n) for n in range(1, self.count)]
        self.split_index = rng.randrange(40, 140)
        self.prune_index = self.split_index + rng.randrange(1, 20)
        self.log = self._draw_log(rng)
        self.maps = [self._map(version, phase) for version, phase in enumerate(self._draw_phases(rng), 1)]
        self.is_late = rng.random() < 0.2  # pruning does not wait for this node's children
        self.engine = SimEngine(seed, background_flush_one_in=rng.choice((0, 3, 20)))
        at_split = self._reference(self.split_index)
        self.open_split = decode_open_split(at_split.kept_row(keys.SPLIT_KEY) or b"")
        self.expected = child_rows(at_split.view(), self.table, self.open_split)
        self.has_timed_ids = read_state(at_split.view()).has_timed_ids
        self.known_groups: set[int] = set()
        self.live: dict[int, list[tuple[bytes, bytes]]] = {}  # the rows of each child after its own entry
        self.processes: list[Process] = []
        self.map_at, self.spare_bytes = 0, 1 << 30
        self.overdrawn_bytes = 0  # copied since the disk filled
        self.is_behind = rng.random() < 0.2  # the leader never confirms that the replica is up to date
        self._start()

    def _draw_log(self, rng: Random) -> dict[int, LogEntry]:
        log, now_ms, release = {}, 1_000_000, rng.random() < 0.7
        for index in range(2, self.prune_index + 30):
            now_ms += rng.choice((0, 0, 1, 50, 30_000))
            epoch = rng.choice((1, 1, 1, 0)) if index < self.split_index else 0
            dice, key, request_id = rng.random(), rng.choice(KEYS), rng.choice(("", f"r{rng.randrange(4)}"))
            if request_id in ("r0", "r1"):
                request_id = f"flotta:{now_ms - now_ms % 15_000}:{request_id}"  # some are late
            if index == self.split_index:
                payload = split_payload(now_ms, Split(self.count, 1, (VOTER,), tuple(self.children)))
            elif index == self.prune_index or (index > self.prune_index and dice > 0.6):
                payload = prune_payload(0, rng.choice((3, 40)), release=release)
            elif dice < 0.05:
                payload = clear_payload(now_ms, 1 + (index > self.split_index), *sorted(rng.sample(KEYS, 2)))
            elif dice < 0.14:
                payload = expire_payload(now_ms, rng.choice((1, 4, 100)), careful=True, timed_ids=index % 3 == 0)
            elif dice < 0.26 and index > self.split_index and index % 2:
                payload = held_sweep_payload(now_ms, 1 + index % 7)
            elif dice < 0.26:
                payload = write_payload(now_ms, key, b"", True, epoch, 0, 0, False, request_id)
            else:
                ttl_ms = rng.choice((0, 100, 90_000, 10**7))
                payload = write_payload(now_ms, key, b"v%d" % index, False, epoch, ttl_ms, 0, False, request_id)
            log[index] = LogEntry(index, 1, EntryKind.NORMAL, payload)
        return log

    @staticmethod
    def _draw_phases(rng: Random) -> list[str]:
        cancelled = ["cancelled", "idle"][: rng.choice((0, 0, 1, 2))]
        return ["idle", *cancelled, *["preparing"] * (rng.random() < 0.9), "switched", "split"]

    def _map(self, version: int, phase: str) -> pb.ClusterState:
        state = pb.ClusterState(map_version=version, cluster_id="c")
        status = pb.ALIVE if self.split_index % 2 else pb.SUSPECT  # decides the pace of a late copy
        state.nodes["node"].CopyFrom(pb.NodeRecord(node_id="node", status=status))

        def add(name: str, group: int, replica: int, **fields: Any) -> pb.ShardDetail:
            members = [pb.ReplicaRef(node_id="node", replica_id=replica)]
            detail = pb.ShardDetail(group_id=group, table=self.table, members=members, **fields)
            state.shards[name].CopyFrom(pb.ShardRecord(shard_id=name, epoch=1, detail=detail))
            return state.shards[name].detail

        count = self.count if phase == "split" else 1
        parent = add(f"{self.table}-0", PARENT, VOTER, phase="ACTIVE", shard_count=count, birth_shard_count=1)
        parent.birth.extend(parent.members)
        if phase in ("cancelled", "preparing"):
            parent.splits_to = self.count
            parent.first_child_group = FIRST_GROUP if phase == "preparing" else CANCELLED_GROUP
        for child in self.children if phase in ("switched", "split") else ():
            add(
                *(child.shard_id, child.group, child.voters([VOTER])[0]),
                phase="ACTIVE" if phase == "split" else "AWAITED",
                shard_index=child.shard_index,
                shard_count=self.count,
                parent=f"{self.table}-0",
                sequence=child.sequence,
            )
        return state

    def _reference(self, index: int) -> Machine:
        """Another replica, at this index."""
        rows = new_shard_rows(f"{self.table}-0", self.table, 0, 1)
        machine = Machine.create(SimEngine(), "other", REGISTRY, members=Members((VOTER,)), rows=rows)
        machine.apply_many([self.log[one] for one in range(2, index + 1)])
        return machine

    # -- the node -----------------------------------------------------------------------------------------------------

    def _start(self) -> None:
        self.model, self.replicas = MapModel(), ReplicaTable()
        parts: Any = SimpleNamespace(
            model=self.model,
            replicas=self.replicas,
            failpoints=NoFailpoints(),
            clock=SimpleNamespace(monotonic_ms=lambda: self.scheduler.now_ms),
            directory=SimpleNamespace(mark_formed=lambda: None),
            asker=self,
        )
        records = NodeRecords.open(self.engine, node_id="node", node_num=1, cluster_id="c", formed=False)
        machines = open_machines(self.engine, records, REGISTRY, parts.failpoints)
        self.account = DiskAccount(None)
        self.copies = copies = ChildCopies(parts, self.engine, REGISTRY, self.account, self._confirm, lambda: None)
        copies.step_rows, copies.step_pause_s = self.rng.choice((1, 3, 12)), self.rng.choice((0.0, 0.002, 0.02))
        copies.check_bytes = CHECK_BYTES
        self.account.spare_bytes = lambda: self.spare_bytes  # type: ignore[method-assign]
        host: Any = self
        self.manager = ReplicaManager(parts, self.engine, REGISTRY, records, host, host, copies)
        self._take_map()

        async def manage() -> None:
            await self.manager.recover(machines)
            # Checked now, because the next copy for the same children would delete the remains.
            groups = {None, *records.state.replicas}
            if left := [space for space in self.engine.spaces() if group_of_space(space) not in groups]:
                raise SafetyViolation(f"the copies {left} have survived a restart")
            await self.manager.run()

        self.processes.append(process := Process(self.scheduler, 1))
        self.tasks = [process.loop.create_task(work) for work in (manage(), copies.run())]

    def _take_map(self) -> None:
        self.model.take(self.model.map.with_state(self.maps[self.map_at]))
        self.manager.map_changed()

    def groups(self) -> Iterable[int]:
        return self.known_groups

    def tombstones(self) -> dict[int, list[int]]:
        return {}

    def role(self, group: int) -> None:
        """The node leads nothing."""

    async def ask(self, question: AskMembership, view: object) -> MembershipAnswer:
        return MembershipAnswer(question.group, question.replica, known=True, member=True)

    async def _confirm(self, replicas: Iterable[Replica]) -> dict[str, str]:
        return {one.shard_id: "behind" for one in replicas if self.is_behind}

    async def create_group(self, group: int, replica: int, voters: Sequence[int], machine: Machine) -> None:
        self.known_groups.add(group)
        child = self.open_split.child_of(group)
        if child is None:
            return
        if not voters:
            if not self.is_late:
                raise SafetyViolation(f"{child.shard_id} begins empty, although its parent has its rows")
            self.transcript.count("children_empty")
            return
        if wrong := difference(machine, self.expected[child.shard_index]):
            raise SafetyViolation(f"{child.shard_id} differs from its parent's rows at the split in {wrong[:4]}")
        if (machine.revision_base, machine.group_time_ms()) != (self.split_index, self.open_split.group_time_ms):
            raise SafetyViolation(f"{child.shard_id} does not begin at the split entry")
        if read_state(machine.view()).has_timed_ids != self.has_timed_ids:
            raise SafetyViolation(f"{child.shard_id} does not store request ids as its parent did at the split")
        self.transcript.count("children_checked")
        puts = [write_payload(0, key, b"the child's", False, 0, 0, 0, False, "") for key in KEYS]
        machine.apply_many([LogEntry(index, 1, EntryKind.NORMAL, put) for index, put in enumerate(puts, 2)])
        machine.flush()()
        self.live[group] = list(machine.view().scan(b"", None))

    def copy_step(self, copy: EarlyCopy, rows_max: int) -> None:
        if self.overdrawn_bytes >= CHECK_BYTES:
            raise SafetyViolation("a copy writes to a full disk")
        before = copy.bytes_read
        COPY_STEP(copy, rows_max)
        if self.spare_bytes < 0:
            self.overdrawn_bytes += copy.bytes_read - before

    # -- what happens to it -------------------------------------------------------------------------------------------

    def run(self) -> None:
        rng, last = self.rng, max(self.log)
        faults = rng.choice((0, 2, 6))
        while True:
            self._pass_us(rng.choice((20, 300, 5_000, 60_000)))
            is_finishing = any(not one.made for one in self.manager.state.replicas.values() if one.parent)
            parent, dice = self.replicas.of_group(PARENT), rng.random()
            if parent is None:
                continue
            if self.spare_bytes < 0 and rng.random() < 0.02:
                self._fill_disk()
            at = parent.machine.applied_index()
            if at == last and self.map_at == len(self.maps) - 1:
                break
            may_prune = self.is_late or all(child.group in self.known_groups for child in self.children)
            upto = min(last if may_prune else self.prune_index - 1, at + rng.choice((1, 2, 8)))
            if self.is_late and is_finishing and self.split_index <= at < self.prune_index:
                self._apply(parent.machine, self.prune_index)  # the prune overtakes the copy
                continue
            if faults and dice < (0.2 if self.live else 0.08 if parent.machine.follower else 0.01):
                faults -= 1
                snapshot = partial(self._snapshot, parent, upto)
                rng.choice((self._crash, self._crash, snapshot, snapshot, self._fill_disk))()
            elif (
                dice > (0.95 if self.model.preparing or self.model.is_reshaping else 0.6)
                and self.map_at < len(self.maps) - 1
            ):
                self.map_at += 1
                self._take_map()
            elif upto > at:
                self._apply(parent.machine, upto)
        if self.spare_bytes < 0:
            self._fill_disk()
        self._pass_us(5_000_000)
        if self.account.reserved or self.account.waiting:
            raise SafetyViolation(f"the account still has {self.account.reserved | self.account.waiting}")
        if self.known_groups != {PARENT, *(child.group for child in self.children)}:
            raise SafetyViolation(f"the node has only the groups {sorted(self.known_groups)}")
        spaces = [space for space in self.engine.spaces() if group_of_space(space) is not None]
        if len(spaces) != self.count:
            raise SafetyViolation(f"a copy is left over among {spaces}")

    def _pass_us(self, us: int) -> None:
        self.scheduler.run_until(self.scheduler.now_us + us)
        for task in self.tasks:
            if task.done():
                task.result()
        if any(report.state == SplitReadiness.READY for report in self.copies.reports()):
            self.transcript.count("ready_reports")
            if self.is_behind:
                raise SafetyViolation("a replica that is behind its leader reports READY")
        for group, rows in self.live.items():
            child = self.replicas.of_group(group)
            if child is not None and list(child.machine.view().scan(b"", None)) != rows:
                raise SafetyViolation(f"{child.shard_id} has changed without an entry of its own")

    def _apply(self, machine: Machine, upto: int) -> None:
        self.transcript.note("node", f"applies up to {upto}")
        if self.rng.random() < 0.1:
            never = CallRound(epoch=read_state(machine.view()).epoch, put=[self.rng.choice(KEYS)], values=[b"never"])
            machine.prepare_entry(calls_payload(0, never), 1)
        self.transcript.count("batches_followed", machine.follower is not None)
        machine.apply_many([self.log[index] for index in range(machine.applied_index() + 1, upto + 1)])
        is_open = self.split_index <= upto < self.prune_index
        if is_open and child_rows(machine.view(), self.table, self.open_split) != self.expected:
            raise SafetyViolation(f"the children's rows have changed in the parent at {upto}, before pruning began")

    def _snapshot(self, parent: Replica, upto: int) -> None:
        self.transcript.note("node", f"installs a snapshot at {upto}")
        self.transcript.count("snapshots_installed")
        source, sink = self._reference(upto).snapshot(), parent.machine.restore()
        for chunk in source.chunks(1 << 20):
            sink.write(chunk)
        source.close()
        sink.commit(upto, 1, Members((VOTER,)))

    def _fill_disk(self) -> None:
        self.transcript.note("node", "its disk fills, or is freed")
        self.transcript.count("full_disks")
        self.spare_bytes, self.overdrawn_bytes = -self.spare_bytes, 0
        self.manager.map_changed()

    def _crash(self) -> None:
        self.transcript.note("node", "loses power")
        self.transcript.count("power_cuts")
        self.processes[-1].loop.kill()
        self.engine.crash()
        if self.spare_bytes < 0:
            self.overdrawn_bytes = CHECK_BYTES  # the next process must not even begin
        self.map_at = max(0, self.map_at - self.rng.choice((0, 0, 1, 2)))  # from a coordinator that is behind
        self._start()

    def dispose(self) -> None:
        dispose_loops([process.loop for process in self.processes])


def run_split(seed: int, echo: Callable[[str], None] | None = None) -> RunResult:
    with muted_logs(), few_rows_are_many():
        world = SplitWorld(seed, echo)
        described = f"seed {seed}: {world.table} splits into {world.count} at {world.split_index}"
        with patch.object(EarlyCopy, "step", lambda copy, rows_max: world.copy_step(copy, rows_max)):
            result = run_to_result(seed, described, world.transcript, world.run, world.dispose)
    if result.violation or not has_progress_run(seed):
        return result
    return result.followed_by(run_progress(seed, echo))
