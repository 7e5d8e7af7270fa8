"""The replicas of this process, as requests find them.

Invariant: a replica is in the table from the moment its group can take requests until its removal begins. If its shard
is recovered without it, it is kept aside, where no request of a client finds it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field

from flotta_consensus.groups import Groups
from flotta_replica.group_time import GroupTime
from flotta_replica.machine import Machine

from flotta_storage.core.index_catalog import IndexCatalog, IndexSpec, decode_catalog
from flotta_storage.core.invalid_rows import count_invalid_rows
from flotta_storage.core.keys import (
    HISTORY_KEY,
    INDEXES_KEY,
    LEDGER_KEY,
    MERGE_KEY,
    MIRROR_KEY,
    NAMED_TERMS_KEY,
    RULE_KEY,
    SHARD_KEY,
    SPLIT_KEY,
)
from flotta_storage.core.ledger import Ledger, decode_ledger
from flotta_storage.core.logged_rule import LoggedRule, decode_rule
from flotta_storage.core.mirror_progress import MirrorProgress, decode_progress, witnesses_in
from flotta_storage.core.named_terms import current_term_id
from flotta_storage.core.resharding.open_merges import OpenMerge, decode_open_merge
from flotta_storage.core.resharding.open_splits import OpenSplit, decode_open_split, holds_shard
from flotta_storage.core.shard_state import ShardState, Stage, decode_state
from flotta_storage.history.files import ReplicaFiles
from flotta_storage.history.memory import HISTORY_BYTES, Histories
from flotta_storage.replicas.holds import LeaderHolds

Levels = Callable[[Iterable[int]], int]
"""The lowest level that the releases of these nodes know, by the nodes' numbers."""


@dataclass(slots=True, eq=False)
class Replica:
    """One replica of a shard on this node: its state machine, and the state that is kept only in memory."""

    shard_id: str
    group: int
    replica: int
    machine: Machine
    time: GroupTime = field(default_factory=GroupTime)
    reads: int = 0  # gets, scan pages and read transactions served here, for size reports
    is_corrupt: bool = False  # a read has failed, and the rows have not been replaced since
    holds: LeaderHolds = field(default_factory=LeaderHolds)
    renewed_ms: dict[bytes, int] = field(default_factory=dict)  # by attempt id: recovery counts a part's age from then
    _without_invalid_rows: dict[int, int] = field(default_factory=dict)  # by index id: the applied index that had none

    def state(self) -> ShardState | None:
        """The shard's record as applied here; None while the replica is still empty."""
        raw = self.machine.kept_row(SHARD_KEY)
        return None if raw is None else decode_state(raw)

    def ledger(self) -> Ledger:
        """The shard's part in transactions across shards, as applied here."""
        return decode_ledger(self.machine.kept_row(LEDGER_KEY))

    def indexes(self) -> IndexCatalog:
        """The shard's secondary indexes, as applied here."""
        return decode_catalog(self.machine.kept_row(INDEXES_KEY))

    def logged_rule(self) -> LoggedRule:
        """The newest rule of the table in the shard's log, as applied here."""
        return decode_rule(self.machine.kept_row(RULE_KEY))

    def has_invalid_rows(self, spec: IndexSpec, table_id: str) -> bool:
        """Whether the index lists any, as applied here. Every query asks, so an unchanged shard is not read again."""
        applied = self.machine.applied_index()
        if self._without_invalid_rows.get(spec.id) == applied:
            return False
        if count_invalid_rows(self.machine.view(), spec, table_id, limit=1):
            return True
        self._without_invalid_rows = {
            index_id: index for index_id, index in self._without_invalid_rows.items() if index == applied
        }
        self._without_invalid_rows[spec.id] = applied
        return False

    def unlocked_index(self) -> int:
        """A log index up to which no entry still holds a lock."""
        parts = self.ledger().parts
        return max(0, parts[0].vote - self.machine.revision_base - 1) if parts else self.machine.applied_index()

    def open_split(self) -> OpenSplit | None:
        """The rest of the work after a split or a cancelled merge, as applied here; None most of the time."""
        raw = self.machine.kept_row(SPLIT_KEY)
        return None if raw is None else decode_open_split(raw)

    def is_held_by_split(self) -> bool:
        """Whether an open split keeps the shard from being cleared, and from changing its voters."""
        return holds_shard(self.machine.kept_row(SPLIT_KEY))

    def open_merge(self) -> OpenMerge | None:
        """The progress of a merge whose target the shard is, as applied here; None most of the time."""
        raw = self.machine.kept_row(MERGE_KEY)
        return None if raw is None else decode_open_merge(raw)

    def mirror_progress(self) -> MirrorProgress | None:
        """How far the shard has copied its source, as applied here; None if it never was part of a mirror."""
        raw = self.machine.kept_row(MIRROR_KEY)
        state = self.state() if raw is not None else None
        return None if raw is None or state is None else decode_progress(raw, state.shard_count, state.shard_index)

    def witnesses(self) -> list[bytes]:
        """The serialised witnesses of a mirror's shard, as applied here; empty if it has none."""
        raw = self.machine.kept_row(MIRROR_KEY)
        state = self.state()
        return [] if raw is None or state is None else witnesses_in(raw, state.shard_count, state.shard_index)

    def lacks_term_name(self) -> bool:
        """Whether the shard names its terms, and the newest one that was applied here has no name yet."""
        row = self.machine.kept_row(NAMED_TERMS_KEY)
        return row is not None and not current_term_id(row)

    def promoted_ms(self) -> int:
        """The group time at which the shard stopped following its source, as applied here; 0: it never had one, or
        still follows it."""
        progress = self.mirror_progress()
        return 0 if progress is None else progress.ended_ms

    def has_history(self) -> bool:
        """Whether the shard keeps a history for a merge, or rows are left of one."""
        return self.machine.kept_row(HISTORY_KEY) is not None

    def has_foreign_keys(self) -> bool:
        """Whether the replica may have foreign keys: those of its children, or of the sources of its merge."""
        state = self.state()
        return self.open_split() is not None or (state is not None and state.stage is Stage.TARGET)

    def applied_revision(self) -> int:
        return self.machine.revision(self.machine.applied_index())

    def has_applied_term(self, groups: Groups) -> bool:
        """Whether an entry of the current term is applied. Until then even a leader's state may be far behind its log,
        and an entry that it proposes would be applied to a state that it has not seen."""
        role = groups.role(self.group)
        return role is not None and self.machine.applied_term() >= role.term

    def level(self, levels: Levels) -> int:
        """The level of log entries that all replicas of the shard know. A replica stops at an entry that it does not
        know."""
        return levels(self.machine.members().nodes())


class ReplicaTable:
    """The registry of this node's replicas, by shard and by Raft group."""

    def __init__(self, history_bytes: int = HISTORY_BYTES) -> None:
        self.histories = Histories(history_bytes)
        self.open_files: Callable[[Replica], ReplicaFiles | None] = lambda replica: None
        self._by_shard: dict[str, Replica] = {}
        self._by_group: dict[int, Replica] = {}
        self._retired: dict[int, Replica] = {}  # by group
        self.gate_watchers: list[Callable[[Replica | None], None]] = []
        self.ledger_watchers: list[Callable[[Replica], None]] = []  # called when a ledger may have changed

    def begin_history(self, replica: Replica) -> None:
        """Record the changes of a replica, which need not be in this table yet."""
        self.histories.begin(replica.group, replica.machine, lambda: self.open_files(replica))

    def add(self, replica: Replica) -> None:
        self._retired.pop(replica.group, None)
        self._by_shard[replica.shard_id] = replica
        self._by_group[replica.group] = replica
        self.ledger_changed(replica.group)

    def ledger_changed(self, group: int) -> None:
        replica = self._by_group.get(group)
        if replica is not None:
            for watcher in self.ledger_watchers:
                watcher(self._by_group[group])

    def gate_changed(self, replica: Replica | None = None) -> None:
        """Call this after a change that may make a write gate stricter (`core/write_gate.py`). None: of any replica."""
        for watcher in self.gate_watchers:
            watcher(replica)

    def hold(self, replica: Replica, holder: int, now_ms: int, waited_ms: int | None = None) -> None:
        """Begin or renew a hold (`replicas/holds.py`). Attempts that are older than `waited_ms` pass it."""
        replica.holds.renew(holder, now_ms, waited_ms)
        self.gate_changed(replica)

    def remove(self, group: int) -> None:
        """Forget a replica. This deletes no rows."""
        self.gate_changed()
        self._retired.pop(group, None)
        removed = self._by_group.pop(group, None)
        self.histories.end(group)
        if removed is not None and self._by_shard.get(removed.shard_id) is removed:
            del self._by_shard[removed.shard_id]

    def retire(self, replica: Replica) -> None:
        """Hide the replica from requests. Its rows stay until it is removed."""
        self.remove(replica.group)
        self._retired[replica.group] = replica

    def kept(self, group: int) -> Replica | None:
        """The replica, even if it is retired."""
        return self._by_group.get(group) or self._retired.get(group)

    def kept_of_shard(self, shard_id: str) -> Replica | None:
        retired = (replica for replica in self._retired.values() if replica.shard_id == shard_id)
        return self._by_shard.get(shard_id) or next(retired, None)

    def votes(self) -> bool:
        """Whether a shard may need the vote of a replica here, as far as is known here."""
        members = ((local.replica, local.machine.members()) for local in self)
        return any(replica in known.voters or replica in known.outgoing for replica, known in members)

    def clear(self) -> None:
        self.gate_changed()
        self._retired.clear()
        self._by_shard.clear()
        self._by_group.clear()

    def of_shard(self, shard_id: str) -> Replica | None:
        return self._by_shard.get(shard_id)

    def of_group(self, group: int) -> Replica | None:
        return self._by_group.get(group)

    def __iter__(self) -> Iterator[Replica]:
        return iter(list(self._by_group.values()))

    def __len__(self) -> int:
        return len(self._by_group)
