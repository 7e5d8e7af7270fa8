"""The state that the coordinators replicate: nodes, tables, shards, operations, credentials, decisions and more.

A `ClusterState` never changes; `transitions.apply` makes the next one. Fields are stored under their names, so these
stay as they are.

Invariants:

 - `map_version` and all counters only grow. Node numbers, group ids and replica sequences are never used twice.
 - `birth` of a shard never changes. `members` is what the shard last committed and reported; before its first report,
   it is what is expected. `targets` is what is wanted.
 - The id of a removed shard may be used again, for example by a split after a merge. Its group id never is.
 - A merged source is no longer in `shards`; its group is in `absorbed` of its target.
 - A shard's report does not count if it names a voter whose sequence, the low half of a replica id, is below
   `replica_floor`.
 - Each accepted command that changes a node, a shard or a table raises `map_version` by exactly one, except the
   recovery of the coordinators.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from flotta_cluster.hashing import DEFAULT_TABLE, shard_modulus, shard_name
from flotta_consensus.quorum import has_quorum

from flotta_coordinator.core.codec import later
from flotta_coordinator.core.credentials import Credential, SavedLimit
from flotta_coordinator.core.decision_arguments import Argument
from flotta_coordinator.core.index_records import IndexRecord, TableIndexSpec
from flotta_coordinator.core.option_fields import OptionFields

FORMER_NAMES_MAX = 1_000  # names of dropped tables that are remembered one by one
DECISIONS_MAX = 10_000  # the newest are kept; enough for the creation of the largest table
ACCESS_LOG_MAX = 1_000  # changes of credentials; the newest are kept
OPERATIONS_MAX = 200  # running and ended ones; those that ended first are dropped first
RETURNS_MAX = 8  # a node's newest returns that are remembered


class NodeStatus(enum.IntEnum):
    """Whether a storage node is alive. Numbers as in kvdb.coordinator.NodeStatus."""

    ALIVE = 1
    SUSPECT = 2
    DEAD = 3


class ShardPhase(enum.IntEnum):
    """The phase of a shard's life. Numbers as in kvdb.coordinator.ShardDetail.Phase."""

    CREATING = 1  # the nodes of `birth` may create their voter, once
    ACTIVE = 2  # a leader has reported; of `birth`, only late voters may still be created
    AWAITED = 3  # its parent has yet to split: nodes create its voters from the parent's log, never from the map


class Purpose(enum.Enum):
    """Why a shard moves."""

    NONE = ""  # it does not move
    OPERATOR = "operator"  # an operator chose the nodes
    DEAD = "dead"  # replicas on a dead node are replaced
    MISSING = "missing"  # there are fewer replicas than the replication factor
    SURPLUS = "surplus"  # there are more
    DRAIN = "drain"  # a node is emptied
    ZONES = "zones"  # replicas are spread over zones and machines
    BALANCE = "balance"  # nodes get equal shares


@dataclass(frozen=True, slots=True)
class Node:
    """A storage node in the cluster's state."""

    node_id: str
    address: str
    zone: str
    status: NodeStatus
    status_pinned: bool = False  # an operator set the state: neither heartbeats nor silence change it
    node_num: int = 0  # 0 until its data directory has said hello
    store_id: str = ""  # "" until its data directory has said hello
    placeable: bool = False  # it has sent a heartbeat, and answered at its address if it reports one; True from then on
    changed_ms: int = 0  # group time of the last change of any other field; the time that a node is DEAD counts from it
    draining: bool = False  # a drain, until an operator ends it: the node gets nothing new, and its replicas move away
    returns_ms: tuple[int, ...] = ()  # group times at which a heartbeat ended SUSPECT or DEAD, oldest first
    machine: str = later("")  # nodes of a zone with the same one fail together; "": it has reported none


@dataclass(frozen=True, slots=True)
class NodeStart:
    """The newest start of a node's data directory (`flotta_consensus.core.starts`)."""

    node_id: str
    number: int
    start_id: str


@dataclass(frozen=True, slots=True)
class PlacedReplica:
    """A replica's id, and the node that has it."""

    node_id: str
    replica_id: int


@dataclass(frozen=True, slots=True)
class ShardSurvivor:
    """The only replica from which a shard without a quorum continues. Its term must exceed `term_min`, and its epoch
    must reach `epoch_min`."""

    node_id: str
    replica_id: int  # the new replica's id
    from_replica: int  # the old replica whose rows and log it takes
    term_min: int
    epoch_min: int


@dataclass(frozen=True, slots=True)
class Shard:
    """A shard in the cluster's state: its keys, its replicas, and any change in progress."""

    shard_id: str
    table: str  # `Table.table_id`, not the name
    group_id: int
    shard_index: int  # residue of the key hash
    shard_count: int  # modulus of the key hash
    epoch: int
    phase: ShardPhase
    birth: tuple[PlacedReplica, ...]  # its first voters; empty for a child
    members: tuple[PlacedReplica, ...]  # voters, in the order of `birth` or of the targets that they came from
    targets: tuple[PlacedReplica, ...] = ()  # wanted voters; empty: it does not move
    leader: str = ""  # node id of the last leader that reported; "" before the first, and after an unsafe recovery
    leader_term: int = 0
    conf_index: int = 0  # log index of the configuration in `members`; 0: the first configuration
    target_leader: str = ""  # wanted leader; cleared once it leads, or never can
    revision_base: int = 0  # all of its revisions are greater
    purpose: Purpose = Purpose.NONE  # why the shard moves to `targets`
    replicas_pinned: bool = False  # an operator chose the nodes: balancing leaves them as they are
    leader_pinned: bool = False  # an operator chose the leader: balancing leaves it
    cancelled_ms: int = 0  # group time at which an operator cancelled its last move; 0: that was not cancelled
    parent: str = ""  # for a child: its parent, until the child's leader has heard from all of the child's voters
    sequence: int = 0  # for a child: the low half of the ids of its first voters
    heir: ShardSurvivor | None = None  # during an unsafe recovery, until the survivor has reported
    replica_floor: int = 0  # a recovery gave up all replicas with a smaller sequence, for ever
    birth_shard_count: int = 0  # `shard_count` at its creation, for late voters of `birth`; 0: unknown
    into: str = ""  # for a source: the target that takes its keys
    order: int = 0  # number of the operation by which it merges, as a source or target; 0: it does not merge
    caught_up: bool = False  # for a target: it has reported that it has all but the newest rows of its sources
    sealing: bool = False  # it must refuse all keys: it merges, or its table is dropped or replaced
    absorbed: tuple[int, ...] = ()  # groups of the sources that it has taken over
    sealed_at: int = later(0)  # for a sealed shard of a dropped or replaced table: its greatest version
    splits_to: int = later(0)  # while a split is prepared: `shard_count` after it
    first_child_group: int = later(0)  # with `splits_to`: the first of the groups that are reserved for its children

    @property
    def moving(self) -> bool:
        return bool(self.targets)

    def member_on(self, node_id: str) -> PlacedReplica | None:
        return next((replica for replica in self.members if replica.node_id == node_id), None)


@dataclass(frozen=True, slots=True)
class TableOptions(OptionFields):
    """The options of a table in the cluster's state."""

    read_only: bool = False  # refuses writes; rows still expire
    value_bytes_max: int = 0  # 0: the limit of the storage nodes
    closed: bool = later(False)  # clients without a token may not write: nodes accept only checked requests
    moved_to: str = later("")  # id of the cluster that has taken the table over, while this one is read-only
    moved_at: int = later(0)  # version of the map since which it has had this `moved_to`; 0: unknown
    was_read_only: bool = later(False)  # before `moved_at`


NO_OPTIONS = TableOptions()


@dataclass(frozen=True, slots=True)
class Restoring:
    """The record of a table's unfinished restore. The table lacks rows of a backup, and takes no writes."""

    number: int  # the newest operation that fills the table
    directory: str  # the backup's directory, as the operator named it
    backup: str = ""  # id of the backup; "": no rows are loaded yet, the shards are only held for the restore
    saved_name: str = ""  # the table's name in the backup


class Promotion(enum.IntEnum):
    """Whether a mirror is being promoted, and how. Numbers as in kvdb.coordinator.MirrorOf.Promotion."""

    NONE = 0
    PLANNED = 1  # once all changes of the source are here
    UNSAFE = 2  # with what is here; a planned one becomes this once all changes are here


class Copied(enum.IntEnum):
    """The most that a mirror has had of its source's rows."""

    ALL = 0
    SOME = 1
    NOTHING = 2


@dataclass(frozen=True, slots=True)
class MirrorRecord:
    """The record that makes a table a mirror: it follows a table of another cluster, its source, and takes no writes of
    clients."""

    cluster_id: str  # of the source
    table_id: str  # of the source
    copy: int = 1  # grows when all rows are to be copied from scratch
    promotion: Promotion = Promotion.NONE
    began: int = later(0)  # version of the map before the promotion; 0: there is none
    anonymous: int | None = later(None)  # the `Right` of clients without a token at the source; None: not followed
    guarded: bool = later(False)  # this copy was automatic, so it may replace only rows that the source provably had
    # By earlier copies, if there were any and clients saw the table.
    copied_before: Copied = later(Copied.ALL)  # noqa: RUF009 - it is a field
    first_copy: int = later(0)  # at which its shards were reopened; 0: it had no rows when it became a mirror
    source_moved_at: int = later(0)  # the source's `moved_at`, once a planned promotion has all its changes
    source_uid: int = later(0)  # the source's `Table.uid`; 0: unknown
    rolled_back: bool = later(False)  # the source may have lost rows that are here, so an operator has to decide
    unguarded_copy: int = later(0)  # these two are as in kvdb.coordinator.MirrorOf
    replacing_copy: int = later(0)
    replaces_whole: bool = later(False)  # the mirror had all rows of one table when `replacing_copy` was requested
    old_table_id: str = later("")  # of the first kept table of `replacing_copy`; a later one lacks its rows


@dataclass(frozen=True, slots=True)
class KeptRecord:
    """The record of a kept table, which has rows that a mirror has removed.

    The fields are those of kvdb.coordinator.Kept.
    """

    name: str
    table_id: str
    copy: int
    whole: bool
    since_ms: int  # group time
    until_ms: int
    replaced: bool = False


@dataclass(frozen=True, slots=True)
class Takeover:
    """The record that a planned promotion gave a table all changes of a table of another cluster."""

    cluster_id: str
    table_id: str
    moved_at: int  # that the other table had then


@dataclass(frozen=True, slots=True)
class Origin:
    """The table whose backup a restore has loaded."""

    table_id: str  # "": it is a table of another cluster
    name: str
    saved_ms: int


@dataclass(frozen=True, slots=True)
class Table:
    """A table in the cluster's state."""

    name: str
    num_shards: int  # grows once all shards have split and have leaders; shrinks as soon as a merge begins
    replication_factor: int  # as ordered; with fewer nodes, shards have fewer replicas
    merges_to: int = 0  # number of shards to merge to, once all have split; 0: no merge follows
    number: int = later(0)  # never used again; 0: of `default`
    dropping: bool = later(False)  # its shards are being sealed, and its name leads nowhere
    token: str = later("")  # the token of the request that created the table
    options: TableOptions = later(NO_OPTIONS)  # noqa: RUF009 - it is a field
    tags: bool = later(False)  # only a part of each key is hashed (`flotta_cluster.hashing`)
    stands_for: str = later("")  # for a staged table: the name that it will take
    successor: str = later("")  # id of the table that takes its place once its shards are sealed
    restoring: Restoring | None = later(None)  # noqa: RUF009 - it is a field
    mirror: MirrorRecord | None = later(None)  # noqa: RUF009 - it is a field
    takeover: Takeover | None = later(None)  # noqa: RUF009 - it is a field
    last_copy: int = later(0)  # `MirrorRecord.copy` when it was last promoted after a rejoin
    indexes: tuple[IndexRecord, ...] = later(())
    origin: Origin | None = later(None)  # noqa: RUF009 - it is a field
    uid: int = later(0)  # random, unlike `number`, which a rollback reuses; 0: of `default`, or none yet
    kept: KeptRecord | None = later(None)  # noqa: RUF009 - it is a field
    saved_limits: tuple[SavedLimit, ...] = later(())  # those that no credential has reached yet

    @property
    def index_specs(self) -> list[TableIndexSpec]:
        """The indexes that its shards maintain."""
        return [index.spec for index in self.indexes if not index.error]

    def index_named(self, name: str) -> IndexRecord | None:
        return next((index for index in self.indexes if index.spec.name == name), None)

    @property
    def table_id(self) -> str:
        """The id in names of shards and in records."""
        return f"{'g' if self.tags else 't'}{self.number}" if self.number else self.name


@dataclass(frozen=True, slots=True)
class Decision:
    """A decision of the coordinators, with its reason, as the decision log keeps it."""

    number: int  # from 1, without gaps
    time_ms: int  # group time
    map_version: int  # after the decision
    kind: str
    subject: str  # node, shard or table; also a coordinator, a credential, a backup's directory, or the cluster
    reason: str  # a stored sentence; empty if there is a `code`
    by: str = later("")  # who requested it; "": automatic or unknown
    code: str = later("")  # which sentence of `decisions/wording.py` it has
    arguments: tuple[Argument, ...] = later(())


@dataclass(frozen=True, slots=True)
class Note:
    """A problem that the planner cannot solve, or another fact that operators should know."""

    kind: str
    subject: str
    text: str  # one sentence that does not change while it is true
    since_ms: int = 0  # group time

    @property
    def key(self) -> str:
        return f"{self.kind}/{self.subject}"


@dataclass(frozen=True, slots=True)
class ExpectedArchive:
    """An archive that an admin service has written, and that no operator has ended."""

    place: str  # a directory on the admin service's host, or an S3 location
    writer: str  # address of the admin service that last wrote it
    stopped_ms: int = 0  # group time at which it was found to have no writer; 0: it has one


class OperationKind(enum.Enum):
    """The kind of an operation."""

    DRAIN = "drain"  # subject: a node
    DECOMMISSION = "decommission"  # a drain, and the node is removed at its end
    REPLICATION_FACTOR = "replication-factor"  # subject: the id of a table
    SHARD_COUNT = "shard-count"  # subject: the id of a table
    REBALANCE = "rebalance"  # of all tables; subject: always `default`
    MOVE = "move"  # subject: a shard
    RECOVER = "recover"  # subject: a shard
    PLACEMENT = "placement"  # subject: a shard
    LEADERSHIP = "leadership"  # subject: a shard
    BACKUP = "backup"  # subject: the directory, as the backing-up process names it
    RESTORE = "restore"  # subject: the directory
    COMPACTION = "compaction"  # of replicas of any tables; subject: always `default`


COPIES = (OperationKind.BACKUP, OperationKind.RESTORE)
OUTSIDE = (*COPIES, OperationKind.COMPACTION)
"""Work of other processes, which report their progress."""


class Prepare(enum.IntEnum):
    """Whether replicas copy the rows of their children before they split. Without that, keys wait for the copy."""

    NO = 0
    IF_POSSIBLE = 1  # like ALWAYS, but a leader of an earlier release does not wait for disk space
    ALWAYS = 2


class OperationStatus(enum.Enum):
    """The status of an operation: running, or how it ended."""

    RUNNING = "RUNNING"
    DONE = "DONE"
    FAILED = "FAILED"
    CANCELLED = "CANCELLED"


@dataclass(frozen=True, slots=True)
class Operation:
    """Long work that an operator has requested."""

    number: int  # from 1
    kind: OperationKind
    subject: str
    text: str  # the request, in words
    steps: int  # at the beginning; OUTSIDE: as last reported
    begun_ms: int  # group time
    status: OperationStatus = OperationStatus.RUNNING
    ended_ms: int = 0
    left: int = 0  # of an ended operation: steps not done; of one done OUTSIDE: as last reported
    outcome: str = ""  # one sentence, once it has ended; of a RESTORE: once its tables have all rows
    before: int = 0  # REPLICATION_FACTOR, SHARD_COUNT: the number before
    target: str = ""  # SHARD_COUNT: the new number; MOVE, RECOVER, LEADERSHIP: the node; PLACEMENT: nodes, with commas
    reported_ms: int = 0  # OUTSIDE: group time of the last report; 0: none yet
    by: str = later("")  # who requested it; "": unknown
    preparing: Prepare = later(Prepare.NO)  # noqa: RUF009 - it is a field. SHARD_COUNT: until the shards switch

    @property
    def is_preparing(self) -> bool:
        return self.status is OperationStatus.RUNNING and self.preparing is not Prepare.NO


@dataclass(frozen=True, slots=True)
class Seat:
    """A coordinator with its data directory: the survivor of the last recovery, or one that was admitted after a
    recovery, as a replacement, or by a roster change."""

    node_id: str
    node_num: int
    store_id: str


@dataclass(frozen=True, slots=True)
class Numbers:
    """A range of node numbers that a recovery has skipped, with both ends included."""

    first: int
    last: int


@dataclass(frozen=True, slots=True)
class RosterMember:
    """A coordinator in the roster."""

    node_id: str
    address: str
    place: int  # from 1; the numbers of its data directories encode it


@dataclass(frozen=True, slots=True)
class Roster:
    """The names and addresses of the coordinators. The logged one is empty until the first change: `peers` has them."""

    version: int = 0
    members: tuple[RosterMember, ...] = ()
    target: tuple[RosterMember, ...] = ()  # the members after the change in progress; empty: there is none
    began_ms: int = 0  # of that change

    @property
    def everyone(self) -> tuple[RosterMember, ...]:
        """The members, and then those that are being added."""
        return tuple(dict.fromkeys((*self.members, *self.target)))


@dataclass(frozen=True, slots=True)
class Recoveries:
    """The record of the coordinators' recoveries and replacements.

    Coordinators with seats take part. Before the first recovery, the configured ones that were never replaced take
    part, too, without seats.
    """

    generation: int = 0  # number of recoveries
    recovered_ms: int = 0  # group time of the last recovery
    admitted: int = 0  # how many data directories were admitted, each with a new number
    seats: tuple[Seat, ...] = ()  # the survivor's first
    unseen: tuple[Numbers, ...] = ()  # numbers that the lost coordinators may have given to nodes
    replaced: tuple[int, ...] = ()  # numbers of coordinators that were replaced or removed since the last recovery
    roster: Roster = later(Roster())  # noqa: RUF009 - `later` makes a field


@dataclass(frozen=True, slots=True)
class Counters:
    """The next free value of each number, and the release level in use."""

    node_num: int = 1
    group_id: int = 1
    replica_sequence: int = 1
    decision: int = 1
    job: int = 1  # of operations
    level: int = later(0)  # see `upgrade_transitions.level_in_use`
    derives_grants: bool = later(False)  # see `FinishUpgrade`


@dataclass(frozen=True, slots=True)
class FormerName:
    """The name of a dropped table, with the greatest version that it has used."""

    name: str
    version: int  # the greatest of all tables with this name


@dataclass(frozen=True, slots=True)
class AbandonedGroups:
    """A range of groups that left the map unsealed, because their table was lost."""

    first: int
    last: int
    lost_table: str  # its name


@dataclass(frozen=True, slots=True)
class Former:
    """Records of dropped tables."""

    groups: tuple[Numbers, ...] = ()  # groups of the dropped shards: nodes may delete their replicas
    names: tuple[FormerName, ...] = ()  # the newest FORMER_NAMES_MAX, oldest first
    version: int = 0  # the greatest version under all names that were forgotten
    abandoned: tuple[AbandonedGroups, ...] = later(())  # oldest first; they are in `groups`, too
    uids: tuple[int, ...] = later(())  # the newest DROPPED_UIDS_MAX, oldest first

    def version_of(self, name: str) -> int:
        """No dropped table with this name had a greater version."""
        return next((former.version for former in self.names if former.name == name), self.version)


@dataclass(frozen=True, slots=True)
class SignOut:
    """A session of the console that was signed out."""

    session_id: str
    started_ms: int


@dataclass(frozen=True, slots=True)
class SignOuts:
    """The stored form of flotta.cluster.v1.EndedSessions."""

    sessions: tuple[SignOut, ...] = ()  # ordered by id
    ended_until_ms: int = 0
    complete_from_ms: int = 0


@dataclass(frozen=True, slots=True)
class ClusterState:
    """The whole state that the coordinators replicate. It is immutable."""

    cluster_id: str = ""
    map_version: int = 0
    sequence: int = 0  # number of commands that changed something
    counters: Counters = Counters()
    nodes: Mapping[str, Node] = field(default_factory=dict)
    tables: Mapping[str, Table] = field(default_factory=dict)  # by `Table.table_id`
    shards: Mapping[str, Shard] = field(default_factory=dict)
    decisions: tuple[Decision, ...] = ()  # the newest DECISIONS_MAX, oldest first
    notes: Mapping[str, Note] = field(default_factory=dict)  # by `Note.key`
    operations: Mapping[int, Operation] = field(default_factory=dict)  # at most OPERATIONS_MAX, by number
    gone: Mapping[str, Node] = field(default_factory=dict)  # removed nodes; no new node gets their ids
    recoveries: Recoveries = Recoveries()
    former: Former = Former()
    credentials: Mapping[str, Credential] = field(default_factory=dict)  # by name; not part of the map
    starts: Mapping[str, NodeStart] = field(default_factory=dict)  # by node id; not part of the map
    archives: Mapping[str, ExpectedArchive] = field(default_factory=dict)  # by place; not part of the map
    access_log: tuple[Decision, ...] = ()  # changes of credentials, the newest ACCESS_LOG_MAX, oldest first
    sign_outs: SignOuts = SignOuts()  # not part of the map
    # Table ids by `name` and `stands_for`, built on demand. States share this index, so it may have surplus ids.
    _ids: dict[str, set[str]] = field(default_factory=dict, init=False, compare=False, repr=False)

    def share_index(self, base: ClusterState, changed: Iterable[Table]) -> None:
        if base._ids:
            object.__setattr__(self, "_ids", base._ids)
            self._index(changed)

    def _index(self, tables: Iterable[Table]) -> None:
        for table in tables:
            for name in (table.name, table.stands_for):
                self._ids.setdefault(name, set()).add(table.table_id)

    def _tables_to_search(self, name: str) -> Iterable[Table]:
        if not self._ids:
            self._index(self.tables.values())
        return filter(None, map(self.tables.get, sorted(self._ids.get(name, ()))))

    def table_named(self, name: str) -> Table | None:
        """The table that clients find under this name."""
        if name == DEFAULT_TABLE:
            return self.default_table
        return next((table for table in self.tables_named(name) if not table.dropping), None)

    def is_being_dropped(self, name: str) -> bool:
        """Is a table with this name still being dropped? Its name is free only when its last shard is sealed, because
        its greatest version is unknown until then."""
        return any(table.dropping for table in self.tables_named(name))

    def tables_named(self, name: str) -> list[Table]:
        """The table with this name, and earlier ones that are still being dropped."""
        return [table for table in self._tables_to_search(name) if table.name == name]

    def hidden_mirror(self, name: str) -> Table | None:
        """The mirror that gets this name once all rows are copied."""
        mirrors = (
            table for table in self._tables_to_search(name) if table.stands_for == name and table.mirror is not None
        )
        return next((table for table in mirrors if not table.dropping), None)

    @property
    def default_table(self) -> Table | None:
        return self.tables.get(DEFAULT_TABLE)

    def shards_of(self, table_id: str) -> list[Shard]:
        """Ordered by index."""
        return sorted((shard for shard in self.shards.values() if shard.table == table_id), key=lambda s: s.shard_index)

    def home_of(self, key_hash: int) -> Shard:
        """The shard of a key in the default table. KeyError if there are no shards."""
        num_shards = self.tables[DEFAULT_TABLE].num_shards
        first = self.shards[shard_name(DEFAULT_TABLE, key_hash % num_shards)]
        return self.shards[shard_name(DEFAULT_TABLE, key_hash % shard_modulus(num_shards, first.shard_count))]

    def has_quorum(self, shard: Shard) -> bool:
        """Are enough members of the shard on nodes that are not DEAD?"""
        nodes = [self.nodes.get(member.node_id) for member in shard.members]
        return has_quorum(sum(node is not None and node.status is not NodeStatus.DEAD for node in nodes), len(nodes))

    def splitting(self) -> frozenset[str]:
        """Shards whose children are being created: their voters must stay."""
        return frozenset(shard.parent for shard in self.shards.values() if shard.parent)

    def node_by_num(self, node_num: int) -> Node | None:
        """Includes removed nodes: a shard may have committed a replica there before it learned of the removal."""
        known = (*self.nodes.values(), *self.gone.values())
        return next((node for node in known if node.node_num == node_num), None) if node_num else None

    def node_by_store(self, store_id: str) -> Node | None:
        return next((node for node in self.nodes.values() if node.store_id == store_id), None) if store_id else None
