"""The planner over a model of tables that fill up: real transitions, reports and key hashes, without Raft or storage.

The model knows the true sizes, rates and disks; the planner sees late and noisy reports. Each of its commands is judged
by the truth. A run has a busy phase with faults, then the data stays as it is, and the planner must come to rest.

Rows compress, nodes share disks, and the files of moved or pruned rows are freed late. Invariant: no split or balancing
move begins if it would fill a disk beyond the planner's limit, and so into the reserve, together with the copies that
are running. A repair chooses a disk with space if an equally placed node has one; otherwise its receiver makes it wait.
"""

from __future__ import annotations

import hashlib
import random
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from functools import cache

from flotta_cluster.hashing import key_hash
from flotta_coordinator.core.commands import ClusterCommand
from flotta_coordinator.core.commands.operation_commands import CancelOperation, SwitchSplit
from flotta_coordinator.core.commands.planner_commands import GrowTable, HandOver, MoveShard
from flotta_coordinator.core.commands.table_commands import CreateTable
from flotta_coordinator.core.planner.plan_memory import PlanMemory
from flotta_coordinator.core.planner.plan_view import ClusterView
from flotta_coordinator.core.size_reports import SPLIT_FACTORS, SizeReports
from flotta_coordinator.core.state import NodeStatus, PlacedReplica, Purpose, Shard, ShardPhase
from flotta_proto.flotta.sizes_pb2 import NodeUsage, ReplicaReport, RowCount, SizeReport

from tests.harness.cluster.planner_world import POLICY, World
from tests.harness.sim.result import RunResult

GIB = 1 << 30
STEP_MS = 5_000
BUSY_STEPS = 150
REST_STEPS_MAX = 600
QUIET_STEPS = 40  # longer than any delay of the model or the planner
NODE_REQUESTS_MAX = 10_000  # a second; the node is fully busy then
KEYS = 3_000
GROWTH = replace(POLICY, settle_ms=15_000, stall_ms=120_000, grow_after_ms=30_000, shards_max=24, shards_max_tags=24)
PATTERNS = {
    "plain": lambda number: b"user:%d" % number,
    "twice": lambda number: b"user:%d:cart:%d" % (number, number),  # a split by 2 moves hardly any of these
    "one tag": lambda number: b"%d" % number if number % 20 == 0 else b"huge",
}


@cache
def shares(pattern: str, modulus: int) -> list[float]:
    """The part of a table's keys in each shard."""
    counts = Counter(key_hash(PATTERNS[pattern](number)) % modulus for number in range(KEYS))
    return [counts[index] / KEYS for index in range(modulus)]


@dataclass
class ModelTable:
    pattern: str
    grow: bool
    bytes: int
    bytes_per_step: int
    requests: int  # a second; half of them are writes
    has_hot_key: bool
    compression: int  # bytes of rows for each byte of files


class GrowthWorld(World):
    def __init__(self, seed: int, echo: Callable[[str], None] | None = None) -> None:
        super().__init__(replace(GROWTH, shards_max=6, shards_max_tags=6) if seed % 10 == 1 else GROWTH)
        self.rng, self.echo = random.Random(seed), echo
        self.counts: Counter[str] = Counter()
        self.hosts = random.Random(f"machines {seed}")
        self.machines = self.hosts.choice(((), (), "a", "ab", "abc", "abcd"))
        self.sizes = SizeReports()
        self.tables: dict[str, ModelTable] = {}
        self.disks: dict[str, int] = {}
        self.storage = random.Random(f"storage {seed}")
        self.is_plain = seed % 10 < 5  # no compression, shared disks or late freeing, as for the first corpus seeds
        self.disk_ids: dict[str, int] = {}
        self.garbage: list[tuple[str, str, int, int]] = []  # node, shard, bytes, when they are freed
        self.due_ms: dict[object, int] = {}  # when a move, a count or a step of a split is done
        self.cancelled_ms: dict[str, int] = {}

    # --- the truth ----------------------------------------------------------------------------------------------------

    def size_of(self, shard: Shard) -> int:
        table = self.tables[shard.table]
        return int(table.bytes * shares(table.pattern, shard.shard_count)[shard.shard_index])

    def requests_of(self, shard: Shard) -> float:
        table = self.tables[shard.table]
        if table.has_hot_key:
            return table.requests * (shard.shard_index == 0)
        return table.requests * shares(table.pattern, shard.shard_count)[shard.shard_index]

    def serving(self) -> list[Shard]:
        return [shard for shard in self.state.shards.values() if shard.phase is ShardPhase.ACTIVE]

    def files_of(self, shard: Shard) -> int:
        return self.size_of(shard) // self.tables[shard.table].compression

    def on_disk(self, replicas: Iterable[PlacedReplica], node_id: str) -> int:
        """How many of the replicas are on this node's disk."""
        return sum(self.disk_ids[replica.node_id] == self.disk_ids[node_id] for replica in replicas)

    def stored(self, shards: Iterable[Shard], node_id: str) -> int:
        return sum(self.files_of(shard) * self.on_disk(shard.members, node_id) for shard in shards)

    def used(self, node_id: str) -> int:
        garbage = (size for owner, _, size, _ in self.garbage if self.disk_ids[owner] == self.disk_ids[node_id])
        return self.stored(self.serving(), node_id) + sum(garbage)

    def move_bytes(self, shard: Shard) -> int:
        """Until the rows are counted, only the receiving node can check the size of their snapshot."""
        is_counted = self.sizes.shard(shard, self.now_ms) is not None
        return self.files_of(shard) + (self.size_of(shard) if is_counted else self.files_of(shard))

    def arriving(self, node_id: str) -> float:
        """What running moves and splits will write to this node's disk."""
        total = 0.0
        for shard in self.serving():
            new = [target for target in shard.targets if not shard.member_on(target.node_id)]
            total += self.on_disk(new, node_id) * self.move_bytes(shard)
            if shard.splits_to:
                total += self.stored([shard], node_id) * (1 - shard.shard_count / shard.splits_to)
        return total

    def weight_on(self, node_id: str) -> float:
        shards = self.state.shards.values()
        placed = (shard for shard in shards if node_id in {one.node_id for one in shard.targets or shard.members})
        return sum(1 + 4 * self.size_of(shard) / GIB + self.requests_of(shard) / 2_000 for shard in placed)

    def exchanges(self, shard: Shard) -> list[tuple[str, str]]:
        others = [node_id for node_id in self.state.nodes if not shard.member_on(node_id)]
        return [(member.node_id, coming) for member in shard.members for coming in others]

    def gain(self, shard: Shard, leaving: str, coming: str) -> int:
        """How many fewer pairs of replicas would share a machine after this move."""
        members = {member.node_id for member in shard.members}
        return self.shared(members)[1] - self.shared(members - {leaving} | {coming})[1]

    # --- what happens -------------------------------------------------------------------------------------------------

    def add_node(self) -> None:
        node_id = f"n{len(self.disks) + 1}"
        self.disks[node_id] = self.rng.choice((12, 30, 200, 200) if self.is_plain else (12, 20, 30, 60)) * GIB
        self.disk_ids[node_id] = len(self.disks)
        machine = self.hosts.choice(self.machines) if self.machines else ""
        neighbour = next((node.node_id for node in self.state.nodes.values() if node.machine == machine), None)
        if neighbour and not self.is_plain:
            self.disks[node_id], self.disk_ids[node_id] = self.disks[neighbour], self.disk_ids[neighbour]
            self.counts["disks_shared"] += 1
        self.join(node_id, machine=machine)

    def add_table(self) -> None:
        rng, name = self.rng, f"table{len(self.tables)}"
        table = ModelTable(
            pattern=rng.choice(("plain", *PATTERNS)),
            grow=rng.random() < 0.7,
            bytes=rng.randrange(3 * GIB),
            bytes_per_step=rng.choice((0, 20, 60, 100)) << 20,
            requests=rng.choice((0, 0, 3_000, 20_000)),
            has_hot_key=rng.random() < 0.3,
            compression=1 if self.is_plain else self.storage.choice((1, 1, 2, 8)),
        )
        self.do(CreateTable(name, rng.choice((1, 1, 2, 3)), 3, "", tags=table.pattern == "one tag", grow=table.grow))
        self.tables[self.state.table_named(name).table_id] = table
        for shard in list(self.state.shards.values()):
            if shard.phase is ShardPhase.CREATING:
                self.report(shard.shard_id)
                for leaving, coming in self.exchanges(shard):
                    assert self.gain(shard, leaving, coming) <= 0, f"{shard.shard_id} shares a machine from the start"

    def disturb(self) -> None:
        rng, nodes = self.rng, self.state.nodes
        if rng.random() < 0.02 and len(nodes) < 7:
            self.add_node()
        if rng.random() < 0.02:
            self.memory, self.sizes = PlanMemory(), SizeReports()
            self.counts["coordinators_changed"] += 1
            self.round()  # before any node has reported to the new leader
        down = [node_id for node_id in nodes if not self.alive([node_id])]
        if down and rng.random() < 0.2:
            self.observe(down[0], NodeStatus.ALIVE)
        elif not down and rng.random() < 0.01:
            self.observe(rng.choice(sorted(nodes)), NodeStatus.DEAD)
            self.counts["nodes_died"] += 1
        for operation in list(self.state.operations.values()):
            if operation.is_preparing and rng.random() < 0.03:
                self.do(CancelOperation(operation.number))
                self.cancelled_ms[operation.subject] = self.now_ms
                self.counts["splits_cancelled"] += 1

    def is_due(self, what: object, most_ms: int) -> bool:
        """Whether a random time has passed since the first question about this."""
        if what not in self.due_ms:
            self.due_ms[what] = self.now_ms + self.rng.randrange(1, most_ms)
        return self.now_ms >= self.due_ms[what]

    def send_reports(self) -> None:
        shards = self.serving()
        for node_id in self.alive(self.state.nodes):
            if self.rng.random() < 0.1:
                continue
            replicas = [self._replica_report(shard, node_id) for shard in shards if shard.member_on(node_id)]
            requests = sum(replica.reads_per_second + replica.writes_per_second for replica in replicas)
            total = self.disks[node_id]
            free, busy = max(0, total - self.used(node_id)), min(1, requests / NODE_REQUESTS_MAX)
            usage = NodeUsage(
                disk_bytes=total, disk_free_bytes=free, busy=busy, disk_id=self.disk_ids[node_id], unattributed_bytes=0
            )
            self.sizes.take(SizeReport(node_id=node_id, number=1, usage=usage, replicas=replicas), self.now_ms)

    def _replica_report(self, shard: Shard, node_id: str) -> ReplicaReport:
        table, leads, modulus = self.tables[shard.table], shard.leader == node_id, shard.shard_count
        half = self.requests_of(shard) / 2 * self.rng.uniform(0.95, 1.05)
        count = None
        if leads and self.is_due(("count", shard.group_id, modulus), 100_000):
            parts = (shares(table.pattern, modulus * factor)[shard.shard_index :: modulus] for factor in SPLIT_FACTORS)
            largest = [int(table.bytes * max(part)) for part in parts]
            count = RowCount(rows=KEYS, bytes=self.size_of(shard), largest_parts=largest, unchanged=True)
        garbage = sum(size for owner, name, size, _ in self.garbage if (owner, name) == (node_id, shard.shard_id))
        return ReplicaReport(
            group_id=shard.group_id,
            shard_count=modulus,
            reads_per_second=half * leads,
            writes_per_second=half,
            disk_bytes=self.files_of(shard) + garbage,
            count=count,
        )

    def advance_splits(self) -> None:
        for operation in list(self.state.operations.values()):
            if operation.is_preparing and self.is_due(("prepared", operation.number), 40_000):
                self.submit(SwitchSplit(operation.number))
        for child in [shard for shard in self.state.shards.values() if shard.parent]:
            self.report(child.parent, shard_count=child.shard_count)
            members = [member.node_id for member in child.members]
            if self.has_quorum(child):
                self.report(child.shard_id, leader=self.alive(members)[0], whole=self.alive(members) == members)

    def free_late(self, before: Iterable[Shard]) -> None:
        """Rows that have left a replica since `before` keep their files for a while."""
        self.garbage = [files for files in self.garbage if files[-1] > self.now_ms]
        for old in before:
            new = self.state.shards[old.shard_id]
            for node_id in (member.node_id for member in old.members if new is not old):
                if size := self.files_of(old) - (self.files_of(new) if new.member_on(node_id) else 0):
                    self.garbage.append((node_id, old.shard_id, size, self.now_ms + self.storage.randrange(90_000)))
                    self.counts["files_freed_late"] += 1

    def step(self) -> tuple[ClusterCommand, ...]:
        self.send_reports()
        decided = self.round()
        shards, before = self.state.shards, self.serving()
        self.progress(lambda name, _: self.is_due((shards[name].targets, shards[name].target_leader, name), 30_000))
        self.advance_splits()
        if not self.is_plain:
            self.free_late(before)
        self.tick(STEP_MS)
        return decided

    def view(self) -> ClusterView:
        now_ms = self.now_ms
        return self.memory.view(self.state, self.policy, now_ms=now_ms, wall_ms=now_ms, ready=True, sizes=self.sizes)

    def play(self) -> None:
        for _ in range(self.rng.randint(3, 5)):
            self.add_node()
        for _ in range(self.rng.randint(1, 3)):
            self.add_table()
        for _ in range(BUSY_STEPS):
            self.disturb()
            for table in self.tables.values():
                table.bytes += table.bytes_per_step
            self.step()
        for node_id in self.state.nodes:
            self.observe(node_id, NodeStatus.ALIVE)
        quiet = 0
        for _ in range(REST_STEPS_MAX):
            quiet = 0 if self.step() or self.in_flight() else quiet + 1
            if quiet == QUIET_STEPS:
                return self._check_at_rest()
        raise AssertionError(f"the planner never comes to rest: {self.sentences[-2:]}")

    # --- rules --------------------------------------------------------------------------------------------------------

    def _check(self, command: ClusterCommand) -> None:
        if self.echo is not None:
            self.echo(f"{self.now_ms // 1000} {command}")
        if isinstance(command, GrowTable):
            self._check_growth(command)
        elif isinstance(command, MoveShard):
            self._check_move(command)
            self.counts["machines_separated"] += command.purpose is Purpose.ZONES
            if command.purpose in (Purpose.BALANCE, Purpose.ZONES):
                self._check_balancing(command)
            else:
                self._check_repair(command)
        elif isinstance(command, HandOver):
            self.counts["weighted_hand_overs"] += "by requests" in command.reason

    def _check_growth(self, command: GrowTable) -> None:
        table, factor = self.tables[command.table_id], command.factor
        shards = [shard for shard in self.state.shards.values() if shard.table == command.table_id]
        assert table.grow, f"a table without the option grows: {command}"
        is_large = max(map(self.size_of, shards)) > self.policy.shard_bytes
        is_hot = len(shards) < len(self.state.nodes) and table.requests
        assert is_large or is_hot, f"a table grows without need: {command}"
        assert len(shards) * factor <= self.policy.shards_max, f"too many shards: {command}"
        before, after = shares(table.pattern, len(shards)), shares(table.pattern, len(shards) * factor)
        divides = (max(after[index :: len(shards)]) <= 0.76 * share for index, share in enumerate(before) if share)
        assert any(divides), f"the split divides no shard: {command}"
        assert not any(op.is_preparing for op in self.state.operations.values()), f"two splits at once: {command}"
        since_ms = self.now_ms - self.cancelled_ms.get(command.table_id, 0)
        assert since_ms >= self.policy.grow_after_ms - STEP_MS, f"a cancelled split begins again at once: {command}"
        for node_id in {member.node_id for shard in shards for member in shard.members}:
            assert self.alive([node_id]), f"a split without {node_id}: {command}"
            children = self.stored(shards, node_id) * (1 - 1 / factor)
            self._check_disk(node_id, children, 85, command)
        self.counts.update(["splits", f"splits_by_{factor}", "splits_by_size" if is_large else "splits_by_load"])

    def _check_balancing(self, command: MoveShard) -> None:
        shard = self.state.shards[command.shard_id]
        members = {member.node_id for member in shard.members}
        (leaving,), (coming,) = members - set(command.nodes), set(command.nodes) - members
        self._check_disk(coming, self.move_bytes(shard), 80, command)
        if command.purpose is Purpose.ZONES:
            return
        if "disk" in command.reason:
            self.counts["disks_relieved"] += 1
            return
        assert not shard.splits_to, f"a shard moves while it prepares its split: {command}"
        assert self.weight_on(coming) < 2 * self.weight_on(leaving), f"a move to a much fuller node: {command}"
        self.counts["weighted_moves"] += "by size" in command.reason

    def _check_repair(self, command: MoveShard) -> None:
        shard, nodes = self.state.shards[command.shard_id], set(command.nodes)
        need = self.move_bytes(shard)
        ready = [node.node_id for node in self.view().nodes.values() if node.takes and node.settled(self.policy)]
        others = [node_id for node_id in ready if node_id not in nodes and not shard.member_on(node_id)]
        spacious = [
            other for other in others if self.used(other) + self.arriving(other) + need < 0.7 * self.disks[other]
        ]
        for coming in (node_id for node_id in command.nodes if not shard.member_on(node_id)):
            has_choice = any(self.shared(nodes - {coming} | {other}) <= self.shared(nodes) for other in spacious)
            if has_choice and self.sizes.node(coming, self.now_ms):
                self._check_disk(coming, need, 80, command)

    def _check_disk(self, node_id: str, more_bytes: float, percent: int, command: ClusterCommand) -> None:
        if not more_bytes:  # empty shards may split and move even on a full disk
            return
        replicas = min(3, list(self.disk_ids.values()).count(self.disk_ids[node_id]))
        unreported = 4 * sum(
            table.bytes_per_step * (1 + replicas / table.compression) for table in self.tables.values()
        )
        used, total = self.used(node_id) + self.arriving(node_id) + more_bytes, self.disks[node_id]
        assert used - unreported <= total * (percent + 1) / 100, f"{node_id} is {used / total:.0%} full: {command}"

    def _check_at_rest(self) -> None:
        loads = self.view().loads
        for shard in self.state.shards.values():
            planned, real = loads.of(shard.shard_id).disk_bytes, self.files_of(shard)
            assert planned == real, f"the planner takes {planned} bytes for {shard.shard_id}, whose files have {real}"
            table, name, size = self.tables[shard.table], self.state.tables[shard.table].name, self.size_of(shard)
            notes = [note for note in self.state.notes.values() if note.subject == name]
            if size > self.policy.shard_bytes * (1 if table.grow else 2):
                assert notes, f"{shard.shard_id} stays at {size / GIB:.1f} GiB without a sentence"
            for note in notes:
                reasons = [name for words, name in LASTING_REASONS.items() if words in note.text]
                assert reasons, f"growth waits in a calm cluster: {note.text}"
                self.counts[reasons[0]] += 1
                if reasons[0] == "waits_for_disks" and shard.shard_index == 0:
                    shards = [other for other in self.serving() if other.table == shard.table]
                    needs = {node: self.stored(shards, node) * (1 - 1 / max(SPLIT_FACTORS)) for node in self.disks}
                    is_full = any(
                        need and self.used(node) + need > 0.84 * self.disks[node] for node, need in needs.items()
                    )
                    assert is_full, f"{name} waits for disk space that it does not need"
            weight = 1 + 4 * size / GIB + self.requests_of(shard) / 2_000
            lightest = min(self.weight_on(member.node_id) for member in shard.members)
            for leaving, coming in self.exchanges(shard):
                gain = self.gain(shard, leaving, coming)
                if gain >= 0 and self.used(coming) + self.move_bytes(shard) < 0.75 * self.disks[coming]:
                    assert not gain, f"replicas of {shard.shard_id} share a machine needlessly: {coming} could take one"
                    is_lighter = 2 * (self.weight_on(coming) + weight) < lightest
                    assert not is_lighter, f"{coming} stays light, and could take {shard.shard_id}"


LASTING_REASONS = {
    "would fill the disk": "waits_for_disks",
    "no split would divide": "waits_for_keys",
    "shards_max": "waits_for_shards_max",
    "add nodes or": "waits_for_nodes",
    "--grow": "advice_given",
}


def run_growth(seed: int, echo: Callable[[str], None] | None = None) -> RunResult:
    world, violation = GrowthWorld(seed, echo), ""
    try:
        world.play()
    except AssertionError as error:
        violation = str(error)
    digest = hashlib.sha256("\n".join(world.sentences).encode()).hexdigest()
    described = f"{world.tables}, disks {world.disks}, machines {[node.machine for node in world.state.nodes.values()]}"
    return RunResult(
        seed, digest, dict(world.counts), violation, world.sentences[-12:], described, len(world.sentences)
    )
