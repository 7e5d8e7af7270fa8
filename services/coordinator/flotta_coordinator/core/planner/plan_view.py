"""The planner's view: a snapshot of the cluster, as plain values.

All ages are in ms. `plan_memory.py` measures them, since the planner has no clock.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from flotta_consensus.quorum import has_quorum, quorum

from flotta_coordinator.core.planner.loads import Loads
from flotta_coordinator.core.planner.node_restrictions import NONE, NodeRestrictions
from flotta_coordinator.core.state import NodeStatus, Purpose

FLAP_DOUBLINGS_MAX = 6
NEVER_MS = 1 << 60


@dataclass(frozen=True, slots=True)
class Policy:
    """Timeouts and limits of the planner. It leaves the replicas of a shard without an ALIVE quorum as they are."""

    replace_after_ms: int = 300_000  # a DEAD node loses its replicas after this time, or sooner if it is drained
    settle_ms: int = (
        30_000  # it moves no replica to a node ALIVE for less; balancing waits as long after an unordered election
    )
    flap_window_ms: int = 3_600_000  # returns within this window count together
    moves_max: int = 8  # the planner begins a move only while fewer shards move; 0: never
    moves_per_node_max: int = 2  # moves at once in which a node gets a replica, or loses one by a drain or by balancing
    hand_overs_max: int = 4  # leaderships that the planner hands over at once; 0: none
    stall_ms: int = 120_000  # a move without progress for longer is given up; while a snapshot is copied, 10 times this
    avoid_ms: int = 600_000  # for this long, the shard then avoids the nodes to which it could not move
    hold_ms: int = 600_000  # a shard whose move was cancelled is left alone for this long
    copy_silent_ms: int = 60_000  # a backup, restore or compaction without a report for longer is ended
    disk_percent_max: int = 80  # balancing fills no disk beyond this
    shard_bytes: int = 2 << 30  # a table with the option `grow` splits if a shard is larger,
    grow_busy_percent: int = 70  # or causes half the requests of a node that is this busy,
    grow_after_ms: int = 300_000  # for this long,
    shards_max: int = 64  # unless it would get more shards than this,
    shards_max_tags: int = 1_024  # or than this if it has tags


@dataclass(frozen=True, slots=True)
class NodeView:
    """A storage node, as the planner sees it."""

    node_id: str
    zone: str
    status: NodeStatus
    age_ms: int  # time since its record last changed; of a DEAD node: since it died
    placeable: bool = True
    draining: bool = False
    flaps: int = 0  # returns from SUSPECT or DEAD: the last one, and those within the flap window before it
    restrictions: NodeRestrictions = NONE  # reasons to give it nothing new
    machine: str = ""  # empty: it has reported none

    @property
    def alive(self) -> bool:
        return self.status is NodeStatus.ALIVE

    @property
    def dead(self) -> bool:
        return self.status is NodeStatus.DEAD

    @property
    def takes(self) -> bool:
        """May it get replicas, once it has settled? `leads` decides about leaderships."""
        return self.alive and self.placeable and not self.draining and not self.restrictions.takes_nothing

    @property
    def leads(self) -> bool:
        """May it get leaderships, too? A node whose log syncs are slow, for example, may get replicas only."""
        return self.takes and not self.restrictions.takes_no_leadership

    def settle_ms(self, policy: Policy) -> int:
        """How long it must have been ALIVE before the planner moves replicas to it. Each repeated return doubles this,
        up to 64 times as long."""
        return policy.settle_ms << min(max(self.flaps - 1, 0), FLAP_DOUBLINGS_MAX)

    def settled(self, policy: Policy) -> bool:
        return self.takes and self.age_ms >= self.settle_ms(policy)

    def lost(self, policy: Policy) -> bool:
        """Is it DEAD, and no longer waited for?"""
        return self.dead and (self.draining or self.age_ms >= policy.replace_after_ms)


@dataclass(frozen=True, slots=True)
class ShardView:
    """A shard, as the planner sees it."""

    shard_id: str
    table: str  # its name; `Shard.table` is its id
    epoch: int
    active: bool  # a leader has reported
    wanted: int  # the table's replication factor
    members: tuple[str, ...]  # node ids of the voters, as last reported
    leader: str = ""
    targets: tuple[str, ...] = ()  # node ids; empty: it does not move
    target_ids: tuple[int, ...] = ()  # the replica ids of `targets`
    target_leader: str = ""
    purpose: Purpose = Purpose.NONE
    replicas_pinned: bool = False
    leader_pinned: bool = False
    held: bool = False  # an operator recently cancelled a move
    avoid: frozenset[str] = frozenset()  # nodes that lately failed to become a replica or the leader
    idle_ms: int = 0  # time since the move or hand-over last made progress
    copying: bool = False  # a snapshot is on its way to a new replica
    splitting: bool = False  # its children are being created: its voters must stay
    preparing: bool = False  # its replicas copy rows for a split; a new replica would begin from scratch
    parent: str = ""  # for a child: its parent, until all replicas of the child have been created
    into: str = ""  # for a source: the target that takes its keys
    merging: bool = False  # it is the source or the target of a merge
    dropped: bool = False  # its table is being dropped or replaced
    awaited: bool = False  # its parent has yet to split
    survivor: str = ""  # the node whose replica continues alone, during an unsafe recovery
    leader_zone: str = ""  # the table's option; empty: no preference

    @property
    def placed(self) -> tuple[str, ...]:
        """Its nodes once it has moved."""
        return self.targets or self.members

    @property
    def led_by(self) -> str:
        """Its leader once all commands are carried out; empty: whichever is elected after the leader has left."""
        leader = self.target_leader or self.leader
        return leader if leader in self.placed else ""

    @property
    def at_rest(self) -> bool:
        """May the planner move it? A hand-over in flight or a merge does not prevent that."""
        busy = self.targets or self.held or self.dropped or self.splitting or self.survivor
        return self.active and not busy


@dataclass(frozen=True, slots=True)
class UnfinishedRestore:
    """Tables that lack rows of one backup, and take no writes."""

    directory: str  # the backup's directory, as the operator named it
    tables: tuple[str, ...]
    operation: int = 0  # the one that fills them now; 0: the restore was interrupted


@dataclass(frozen=True, slots=True)
class ClusterView:
    """A snapshot of the cluster, as the planner sees it."""

    nodes: Mapping[str, NodeView] = field(default_factory=dict)
    shards: tuple[ShardView, ...] = ()  # always in the same order
    notes: Mapping[str, str] = field(default_factory=dict)  # recorded problems: key -> sentence
    copies: Mapping[int, int] = field(default_factory=dict)  # backup, restore or compaction -> ms since its last report
    ready: bool = True  # every node has had the time to be heard by this leader
    upset_ms: int = NEVER_MS  # time since a leadership moved to another node without a command
    unfinished: tuple[UnfinishedRestore, ...] = ()
    resharded: Mapping[int, int] = field(default_factory=dict)  # reshard without steps left -> ms since the last one
    loads: Loads = field(default_factory=Loads)
    awaits_machines: bool = False  # shards are meant to lack replicas until the cluster has grown
    # Caches: thousands of shards have the same few sets of nodes, and each is looked at several times.
    _living: dict[tuple[str, ...], int] = field(default_factory=dict, init=False, repr=False, compare=False)
    _alive: dict[tuple[str, ...], int] = field(default_factory=dict, init=False, repr=False, compare=False)

    def living(self, node_ids: tuple[str, ...]) -> int:
        """How many of these nodes are not DEAD."""
        count = self._living.get(node_ids)
        if count is None:
            count = sum(node_id in self.nodes and not self.nodes[node_id].dead for node_id in node_ids)
            self._living[node_ids] = count
        return count

    def alive(self, node_ids: tuple[str, ...]) -> int:
        count = self._alive.get(node_ids)
        if count is None:
            count = sum(node_id in self.nodes and self.nodes[node_id].alive for node_id in node_ids)
            self._alive[node_ids] = count
        return count

    def has_quorum(self, node_ids: tuple[str, ...]) -> bool:
        """Are enough of these nodes not DEAD? Unlike in `margin`, SUSPECT ones count."""
        return has_quorum(self.living(node_ids), len(node_ids))

    def margin(self, node_ids: tuple[str, ...]) -> int:
        """How many more of these nodes may fail before the ALIVE ones are no quorum; negative if they are none now."""
        return self.alive(node_ids) - quorum(len(node_ids))
