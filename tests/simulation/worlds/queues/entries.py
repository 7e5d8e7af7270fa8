"""Shows each committed entry to the checkers, just before the first replica applies it.

Replicas apply entries in batches, and partly in native code. So the states between entries are computed on the side,
by the Python commands, and the stored rows must equal the last one before the next batch.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

from flotta_cluster.hashing import has_tags
from flotta_consensus.api import LogEntry
from flotta_proto.flotta.take_entry_pb2 import TakeEntry
from flotta_replica.api import View
from flotta_replica.keys import prefix_end
from flotta_replica.machine import Machine
from flotta_sim.observed import ObservedMachine
from flotta_storage.core.keys import DATA_PREFIX, LOCK_PREFIX
from flotta_storage.core.rows import header_of, value_of
from flotta_storage.core.shard_state import Stage, read_state
from flotta_storage.queues import queue_rounds, take_plan
from flotta_storage.queues.take_command import take_payload
from flotta_storage.txns.txn_command import TxnOutcome

from tests.simulation.worlds.cluster.world import ClusterWorld
from tests.simulation.worlds.queues.checker import PlannedTake, QueueChecker, require
from tests.simulation.worlds.queues.dry_runs import dry_run
from tests.simulation.worlds.queues.early_answers import EarlyAnswers
from tests.simulation.worlds.queues.state import QueueRow, QueueState


class EntryObserver:
    def __init__(self, cluster: ClusterWorld, checkers: Mapping[str, QueueChecker]) -> None:
        self.groups: dict[str, int] = {}  # the Raft group that has each queue
        self._cluster, self._checkers = cluster, checkers
        self._transcript = cluster.world.transcript
        self._seen: dict[int, int] = {}  # log indexes, by group
        self._takes: dict[bytes, PlannedTake] = {}  # by payload
        self._answers = EarlyAnswers(cluster.world)

    @contextmanager
    def installed(self) -> Iterator[None]:
        apply_many = ObservedMachine.apply_many

        def observe_and_apply(observed: ObservedMachine, entries: Sequence[LogEntry]) -> Sequence[Any]:
            if entries and observed._observer is self._cluster.observer:
                self._observe(observed.group, observed.inner, list(entries))
            return apply_many(observed, entries)

        with (
            patch.object(ObservedMachine, "apply_many", observe_and_apply),
            patch.object(queue_rounds, "take_payload", self._encode_take),
            self._answers.installed(),
        ):
            yield

    def _encode_take(self, stamp_ms: int, take: TakeEntry) -> bytes:
        """Records the true time of the plan, because its stamp may be ahead."""
        payload = take_payload(stamp_ms, take)
        job_ids = {move.job_id.decode() for grant in take.grants for move in grant.moves}
        moved_ids = {move.job_id.decode() for move in take.upkeep}
        is_full = len(take.upkeep) >= take_plan.UPKEEP_MOVES_MAX
        self._transcript.count("full_plans", is_full)
        at_us = self._cluster.world.scheduler.now_us
        self._takes.setdefault(payload, PlannedTake(at_us, job_ids, moved_ids, is_full, stamp_ms))
        return payload

    def _observe(self, group: int, machine: Machine, entries: list[LogEntry]) -> None:
        seen, before = self._seen.get(group, 0), machine.view()
        if entries[-1].index <= seen or not has_tags(read_state(before).table):
            return
        self._seen[group] = entries[-1].index
        shard_id = read_state(before).shard_id
        for entry, after, result, header in dry_run(machine, entries):
            revision = header.revision_base + entry.index
            if entry.index > seen and isinstance(result, TxnOutcome):
                self._answers.compare(shard_id, result, revision)
            since_us = self._answers.visible_since_us(shard_id, revision)
            for name in self._checkers if entry.index > seen else ():
                if all(read_state(view).owns(_prefix(name)) for view in (before, after)):
                    if self.groups.get(name, group) != group:
                        self._follow_merged_times(name, before, header.group_time_ms)
                    self.groups[name] = group
                    self._check(name, entry, before, after, header.group_time_ms, since_us)
            before = after

    def _follow_merged_times(self, name: str, view: View, now_ms: int) -> None:
        """After a clock jump, a merge moves the times of rows into the target's group time, and drops those that are
        then expired."""
        checker = self._checkers[name]
        known = checker.state.rows
        merged = _rows(view, name)
        moved = {
            key: row
            for key, row in merged.items()
            if key in known and row != known[key] and (row.value, row.version) == known[key][:2]
        }
        for job in checker.state.jobs.values():
            if job.key in moved:
                checker.records[job.body].due_ms -= max(0, job.row.update_ms - moved[job.key].update_ms)
        if moved:
            kept = {key: row for key, row in known.items() if key in merged or not row.expire_ms}
            checker.state = QueueState(kept | moved, now_ms, checker.state.locked)

    def _check(self, name: str, entry: LogEntry, before: View, after: View, now_ms: int, since_us: int) -> None:
        checker, old, new = self._checkers[name], _rows(before, name), _rows(after, name)
        # During a split or merge, a shard may sweep expired rows of a queue that it does not own.
        changed = old.items() ^ checker.state.rows.items()
        differing = sorted(key for key, row in changed if not 0 < row.expire_ms <= now_ms)
        require(not differing, f"{name}: {differing[:4]} changed between entries")
        take, locked = self._takes.get(entry.payload), list(_scan(after, LOCK_PREFIX + _prefix(name)))
        if old != new:
            written = [key for key in new if new[key] != old.get(key)]
            self._transcript.note(name, f"at {now_ms}: deleted {sorted(old.keys() - new)}, wrote {written}")
        if take and old != new:
            self._transcript.count("takes")
            self._transcript.count("takes_beside_locks", bool(locked))
            self._transcript.count("takes_during_merges", read_state(after).stage is Stage.SOURCE)
        checker.check_entry(QueueState(new, now_ms, locked), since_us, take)


def _prefix(name: str) -> bytes:
    return b"!q{%b}" % name.encode()


def _scan(view: View, prefix: bytes) -> dict[str, bytes]:
    return {key[len(prefix) :].decode(): row for key, row in view.scan(prefix, prefix_end(prefix))}


def _rows(view: View, name: str) -> dict[str, QueueRow]:
    rows = {}
    for key, row in _scan(view, DATA_PREFIX + _prefix(name)).items():
        header = header_of(row)
        rows[key] = QueueRow(value_of(row), header.version, header.update_ms, header.expire_ms)
    return rows
