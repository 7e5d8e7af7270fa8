"""The next state while a transition builds it: `Draft` collects the changes, and `finish` numbers them.

A draft without a change finishes as the state that it began with, and its command is not logged. `put_node`,
`put_shard` and `put_note` compare the record with the old one. Each call of another `put_` method counts as a change,
so a transition makes it only for a record that differs. `node`, `shard` and `table` still find what the draft removes.

`finish` drops new values of `counters`, `recoveries` and `former` if nothing else has changed. So a transition that
sets one of them also changes a record or calls `decide`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from hashlib import blake2b
from itertools import islice
from typing import TypeVar

from flotta_cluster.cluster_limits import DROPPED_UIDS_MAX, TABLE_NUMBER_MIN
from flotta_cluster.error_info import ErrorReason
from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.permissions import ANONYMOUS

from flotta_coordinator.core import checks
from flotta_coordinator.core.credentials import IMPLICITLY_OPEN, OPEN, Credential
from flotta_coordinator.core.decision_arguments import Value, arguments_of
from flotta_coordinator.core.decisions.sentences import as_older_releases_store, sentence_of
from flotta_coordinator.core.operation_progress import left
from flotta_coordinator.core.results import Applied, Reply
from flotta_coordinator.core.state import (
    ACCESS_LOG_MAX,
    DECISIONS_MAX,
    OPERATIONS_MAX,
    ClusterState,
    Decision,
    ExpectedArchive,
    Node,
    NodeStart,
    Note,
    Operation,
    OperationKind,
    OperationStatus,
    PlacedReplica,
    Shard,
    Table,
)

REPLICA_SEQUENCE_BITS = 32

K = TypeVar("K", str, int)
V = TypeVar("V")


class Draft:
    """Collects the changes that one command makes to the cluster's state.

    `by`: who requested the change. Its decisions and its operation name them. `is_coded` and `seed`: see
    `ClusterCommand`.
    """

    def __init__(self, base: ClusterState, now_ms: int, by: str = "", *, is_coded: bool = False, seed: int = 0) -> None:
        self.base = base
        self.now_ms = now_ms
        self._by = by
        self._is_coded = is_coded
        self._seed = seed
        self.cluster_id = base.cluster_id
        self.counters = base.counters
        self.nodes: dict[str, Node] = {}  # changed records only
        self.shards: dict[str, Shard] = {}
        self.tables: dict[str, Table] = {}
        self._gone: set[str] = set()  # removed nodes
        self._removed_shards: set[str] = set()
        self._dropped: set[str] = set()  # ids of removed tables
        self._recalled: set[str] = set()  # removed nodes that are needed after all
        self._operations: dict[int, Operation | None] = {}  # None: removed
        self._notes: dict[str, Note | None] = {}  # None: removed
        self._credentials: dict[str, Credential | None] = {}  # None: removed
        self._starts: dict[str, NodeStart] = {}
        self._archives: dict[str, ExpectedArchive | None] = {}  # None: removed
        self._decisions: list[Decision] = []
        self._access_log: list[Decision] = []
        self.recoveries = base.recoveries
        self.former = base.former
        self.sign_outs = base.sign_outs
        self.leap_to = 0  # the map's next version, if it is not the present one plus 1

    def node(self, node_id: str, field: str = "node_id") -> Node:
        """The node with this draft's changes; refused if there is none."""
        node = self.nodes.get(node_id) or self.base.nodes.get(node_id)
        if node is None:
            raise checks.not_found(field, f"no node is registered as {node_id!r}")
        return node

    def shard(self, shard_id: str) -> Shard:
        """The shard with this draft's changes; refused if there is none."""
        shard = self.shards.get(shard_id) or self.base.shards.get(shard_id)
        if shard is None:
            raise checks.not_found("shard_id", f"there is no shard {shard_id!r}")
        return shard

    def existing_table(self, table_id: str, field: str = "table_id", *, or_dropping: bool = False) -> Table:
        """The table without this draft's changes; refused if there is none."""
        table = self.base.tables.get(table_id)
        if table is None or (table.dropping and not or_dropping):
            raise checks.not_found(field, f"there is no table {checks.shown(table_id)}")
        return table

    def put_node(self, node: Node) -> bool:
        """Record a node if more than its time differs. Returns whether it did."""
        old = self.nodes.get(node.node_id) or self.base.nodes.get(node.node_id)
        if old is not None and replace(node, changed_ms=old.changed_ms) == old:
            return False
        self.nodes[node.node_id] = replace(node, changed_ms=self.now_ms)
        return True

    def put_start(self, start: NodeStart) -> None:
        self._starts[start.node_id] = start

    def put_archive(self, archive: ExpectedArchive) -> None:
        self._archives[archive.place] = archive

    def drop_archive(self, place: str) -> None:
        self._archives[place] = None

    def remove_node(self, node_id: str) -> None:
        self._gone.add(node_id)

    def recall_node(self, node: Node) -> None:
        """Put a removed node back on the map."""
        self._recalled.add(node.node_id)
        self.put_node(node)

    def put_note(self, note: Note) -> bool:
        """Record a problem or a remark for operators. Returns whether its text is new."""
        old = self.base.notes.get(note.key)
        if old is not None and old.text == note.text:
            return False
        self._notes[note.key] = replace(note, since_ms=self.now_ms)
        return True

    def drop_note(self, key: str) -> None:
        if key in self.base.notes:
            self._notes[key] = None

    def put_credential(self, credential: Credential) -> None:
        self._credentials[credential.name] = credential

    def drop_credential(self, name: str) -> None:
        self._credentials[name] = None

    def credential(self, name: str) -> Credential | None:
        return self._credentials[name] if name in self._credentials else self.base.credentials.get(name)

    def anonymous(self) -> Credential:
        """The permissions of clients without a token."""
        return self.credential(ANONYMOUS) or (IMPLICITLY_OPEN if self.derives_grants else OPEN)

    @property
    def derives_grants(self) -> bool:
        """Whether `Feature.DERIVED_GRANTS` is in use. An entry turns it on, so older entries replay unchanged."""
        return self.counters.derives_grants

    def log_access(self, code: str, credential: str, /, **arguments: Value) -> None:
        """Record a change of permissions, as `decide` records a decision."""
        self._access_log.append(self._decision(code, credential, arguments))

    def credentials(self) -> Mapping[str, Credential]:
        return _with(self.base.credentials, self._credentials)

    def put_shard(self, shard: Shard) -> bool:
        old = self.shards.get(shard.shard_id) or self.base.shards.get(shard.shard_id)
        if old == shard:
            return False
        self.shards[shard.shard_id] = shard
        return True

    def remove_shard(self, shard_id: str) -> None:
        self.shards.pop(shard_id, None)
        self._removed_shards.add(shard_id)

    def is_gone(self, shard: Shard) -> bool:
        return shard.shard_id in self._removed_shards

    def table(self, table_id: str) -> Table:
        """The table with this draft's changes; KeyError if there is none."""
        return self.tables.get(table_id) or self.base.tables[table_id]

    def shards_by_table(self) -> dict[str, list[str]]:
        """The ids of all shards of each table with a changed shard. One pass, since there may be thousands of
        tables."""
        by_table: dict[str, list[str]] = {shard.table: [] for shard in self.shards.values()}
        others = [shard for shard in self.base.shards.values() if shard.table in by_table]
        for shard_id in {shard.shard_id: None for shard in (*others, *self.shards.values())}:
            by_table[(self.shards.get(shard_id) or self.base.shards[shard_id]).table].append(shard_id)
        return by_table

    def remaining_shards(self, shard_ids: Iterable[str]) -> list[Shard]:
        """These shards with this draft's changes, without removed ones, ordered by index."""
        shards = (self.shards.get(shard_id) or self.base.shards[shard_id] for shard_id in shard_ids)
        left = (shard for shard in shards if shard.shard_id not in self._removed_shards)
        return sorted(left, key=lambda shard: shard.shard_index)

    def put_table(self, table: Table) -> None:
        self.tables[table.table_id] = table

    def remove_table(self, table_id: str) -> None:
        """Remove a table whose shards are all removed."""
        if uid := self.table(table_id).uid:
            self.former = replace(self.former, uids=(*self.former.uids, uid)[-DROPPED_UIDS_MAX:])
        self.tables.pop(table_id, None)
        self._dropped.add(table_id)

    def new_table_number(self) -> int:
        """Call this before the table's shards get their groups: the number follows from the first of these groups,
        which is never used again either."""
        return TABLE_NUMBER_MIN + self.counters.group_id

    def with_uid(self, table: Table) -> Table:
        """The table with a random id, if it needs one and the command has a seed. `default` is never dropped."""
        if table.uid or not table.number or not self._seed:
            return table
        digest = blake2b(f"{self._seed} {table.number}".encode(), digest_size=8).digest()
        return replace(table, uid=int.from_bytes(digest) >> 1 | 1)

    def decide(self, code: str, subject: str, /, **arguments: Value) -> None:
        """Record a decision. `code`: its kind, with `/` and a variant if the kind has several sentences. An argument
        that is None is left out. Coordinators of two releases must store the same rows, so neither the code nor the
        arguments that a transition records ever change. `decisions/wording.py` has the words that operators read."""
        self._decisions.append(self._decision(code, subject, arguments))

    def record_planned(self, kind: str, subject: str, reason: str) -> None:
        """Record a decision of the planner. Its sentence comes with the command, so each leader may word it freely."""
        self._decisions.append(Decision(0, self.now_ms, 0, kind, subject, reason, self._by))

    def record_resolved(self, note: Note) -> None:
        """Record that a note no longer holds."""
        decision = self._decision("note-over", note.subject, {"note": note.text})
        self._decisions.append(replace(decision, kind=f"{note.kind}-over"))

    def last_decision(self) -> str:
        """The sentence of the newest decision in this draft."""
        return sentence_of(self._decisions[-1])

    def _decision(self, code: str, subject: str, values: Mapping[str, Value]) -> Decision:
        """Make the record of a decision. `finish` adds its number and map version."""
        kind = code.partition("/")[0]
        decision = Decision(0, self.now_ms, 0, kind, subject, "", self._by, code, arguments_of(values))
        return decision if self._is_coded else as_older_releases_store(decision)

    def begin_operation(
        self, kind: OperationKind, subject: str, text: str, steps: int, *, before: int = 0, target: str = ""
    ) -> Operation:
        """Record an operation. If there are too many, the one that ended first is forgotten. Refused if all are
        running."""
        if len(self.base.operations) >= OPERATIONS_MAX:
            ended = [
                operation
                for operation in self.base.operations.values()
                if operation.status is not OperationStatus.RUNNING
            ]
            if not ended:
                raise checks.unmet(
                    ErrorReason.LIMIT_REACHED,
                    "kind",
                    f"{OPERATIONS_MAX} operations are running, the limit; cancel one, or wait",
                )
            self._operations[min(ended, key=lambda operation: (operation.ended_ms, operation.number)).number] = None
        number = self.counters.job
        self.counters = replace(self.counters, job=number + 1)
        operation = Operation(
            number, kind, subject, text, steps, self.now_ms, before=before, target=target, by=self._by
        )
        self._operations[number] = operation
        return operation

    def put_operation(self, operation: Operation) -> None:
        self._operations[operation.number] = operation

    def end_operation(self, operation: Operation, status: OperationStatus, outcome: str) -> None:
        """End an operation. If it held `default` for a restore and no rows are loaded yet, `default` takes writes
        again."""
        undone = 0 if status is OperationStatus.DONE else left(self.base, operation)
        self._operations[operation.number] = replace(
            operation, status=status, outcome=outcome, ended_ms=self.now_ms, left=undone
        )
        default = self.tables.get(DEFAULT_TABLE) or self.base.default_table
        held = default.restoring if default is not None else None
        if default is not None and held is not None and (held.number, held.backup) == (operation.number, ""):
            self.put_table(replace(default, restoring=None))
        code = f"operation-{status.value.lower()}"
        self.decide(code, operation.subject, operation=operation.number, request=operation.text, outcome=outcome)

    def fail_operations(self, subjects: Collection[str], outcome: str) -> None:
        """End the running operations for these subjects."""
        for operation in self.base.operations.values():
            if operation.status is OperationStatus.RUNNING and operation.subject in subjects:
                self.end_operation(operation, OperationStatus.FAILED, outcome)

    def has_operation(self, number: int) -> bool:
        """Whether this draft has begun, changed, ended or forgotten the operation."""
        return number in self._operations

    def new_node_num(self) -> int:
        number = self.counters.node_num
        self.counters = replace(self.counters, node_num=number + 1)
        return number

    def new_group_id(self) -> int:
        number = self.counters.group_id
        self.counters = replace(self.counters, group_id=number + 1)
        return number

    def skip_groups_below(self, group_min: int) -> None:
        if group_min > self.counters.group_id:
            self.counters = replace(self.counters, group_id=group_min)

    def new_replica(self, node: Node) -> PlacedReplica:
        """A replica id that was never used, on a node that has its number."""
        if node.node_num == 0:
            raise checks.unmet(
                ErrorReason.NODE_INELIGIBLE,
                "replicas",
                f"node {node.node_id} is registered but has never reported, so it cannot take a replica",
            )
        return PlacedReplica(node.node_id, node.node_num << REPLICA_SEQUENCE_BITS | self.new_sequence())

    def new_sequence(self) -> int:
        """The low half of a replica id, or the id of an index. It was never used before on any node."""
        sequence = self.counters.replica_sequence
        self.counters = replace(self.counters, replica_sequence=sequence + 1)
        return sequence

    def finish(
        self, message: str, *, node_num: int = 0, new_epoch: int = 0, taken: int = 0, operation: int = 0
    ) -> Applied:
        base = self.base
        removed = self._gone or self._removed_shards or self._dropped
        visible = bool(self.nodes or self.shards or self.tables or removed or self.leap_to)
        changed = (
            visible
            or bool(self._decisions or self._notes or self._operations or self._credentials or self._access_log)
            or bool(self._starts or self._archives)
            or self.sign_outs != base.sign_outs
            or self.cluster_id != base.cluster_id
            or self.counters.level != base.counters.level
        )
        version = self.leap_to or base.map_version + (1 if visible else 0)
        reply = Reply(message, version, node_num=node_num, new_epoch=new_epoch, taken=taken, operation=operation)
        if not changed:
            return Applied(base, reply)
        first = self.counters.decision
        decisions = self._numbered(self._decisions, first, version)
        access_log = self._numbered(self._access_log, base.access_log[-1].number + 1 if base.access_log else 1, version)
        state = ClusterState(
            cluster_id=self.cluster_id,
            map_version=version,
            sequence=base.sequence + 1,
            counters=replace(self.counters, decision=first + len(decisions)),
            nodes=_with(base.nodes, self.nodes, self._gone),
            tables=_with(base.tables, self.tables, self._dropped),
            shards=_with(base.shards, self.shards, self._removed_shards),
            decisions=(base.decisions + decisions)[-DECISIONS_MAX:],
            notes=_with(base.notes, self._notes),
            operations=_with(base.operations, self._operations),
            gone=_with(base.gone, {node_id: base.nodes[node_id] for node_id in self._gone}, self._recalled),
            recoveries=self.recoveries,
            former=self.former,
            credentials=self.credentials(),
            starts=_with(base.starts, self._starts, self._gone),
            archives=_with(base.archives, self._archives),
            access_log=(base.access_log + access_log)[-ACCESS_LOG_MAX:],
            sign_outs=self.sign_outs,
        )
        if not self._dropped:  # otherwise the index would grow without bound
            state.share_index(base, self.tables.values())
        return Applied(
            state,
            reply,
            changed=True,
            nodes=tuple(sorted({*self.nodes, *self._gone})),
            shards=tuple(sorted({*self.shards, *self._removed_shards})),
            tables=tuple(sorted({*self.tables, *self._dropped})),
            notes=tuple(sorted(self._notes)),
            operations=tuple(sorted(self._operations)),
            decisions=len(decisions),
            recoveries=self.recoveries != base.recoveries,
            former=self.former != base.former,
            credentials=tuple(sorted(self._credentials)),
            starts=tuple(sorted({*self._starts, *(self._gone & base.starts.keys())})),
            archives=tuple(sorted(self._archives)),
            access_log=len(access_log),
            sign_outs=self.sign_outs != base.sign_outs,
            leap=bool(self.leap_to),
        )

    def _numbered(self, made: Iterable[Decision], first: int, version: int) -> tuple[Decision, ...]:
        return tuple(
            replace(decision, number=number, map_version=version) for number, decision in enumerate(made, first)
        )


def _with(base: Mapping[K, V], changed: Mapping[K, V | None], removed: Iterable[K] = ()) -> Mapping[K, V]:
    """The records without removed ones (None), in the order of their keys, as a restarted coordinator reads them.
    Transitions go through them, and must come to the same result everywhere."""
    known: dict[K, V] = {key: value for key, value in changed.items() if value is not None}
    gone = {*removed, *(changed.keys() - known.keys())}
    if not known and not gone:
        return base
    now = {**base, **known}
    tail = list(islice(reversed(now), len(now) - len(base) + 1))
    if tail != sorted(tail, reverse=True):  # new tables and shards usually sort last
        names = sorted(now)
        now = dict(zip(names, map(now.__getitem__, names), strict=True))
    return {key: value for key, value in now.items() if key not in gone} if gone else now
