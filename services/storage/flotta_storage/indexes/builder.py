"""Brings the indexes of the shards that this node leads in line with the shard map, and reports their state.

Shards are served round-robin, one log entry at a time, so the load does not grow with their number. All progress is
replicated: a new leader continues where the last one stopped.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import Final

from flotta_cluster.features import Feature
from flotta_cluster.hashing import has_tags, table_of
from flotta_consensus.api import Committed, StateCorrupt
from flotta_consensus.groups import Groups
from flotta_consensus.tasks import wait_for_event
from flotta_proto.flotta.cluster_pb2 import IndexReport
from flotta_proto.kvdb.coordinator_pb2 import TableOptions
from flotta_runtime.logging import get_logger

from flotta_storage.core.index_catalog import (
    POSITION_AT,
    IndexPhase,
    IndexSpec,
    ShardIndex,
    encoder_of,
)
from flotta_storage.core.invalid_rows import count_invalid_rows
from flotta_storage.indexes.build_commands import STEP_ROWS, build_payload, define_payload, is_repaired, tighten_payload
from flotta_storage.node_parts import NodeParts
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.replicas.stamps import NO_STAMP, upkeep_stamp_ms

STEP_TIMEOUT_MS: Final = 2_000
REVIEW_MS: Final = 3_000  # between looks at all shards, unless the map or a leader changes
REVIEW_GAP_MS: Final = 20  # at least, because many shards change their leaders together
PAUSE_MS: Final = 2
SHORT_STEP_ROWS: Final = 192  # while the node serves requests, which wait for a step on every replica
SHORT_STEPS_MS: Final = 1_000  # after a request; then steps double until they have `IDLE_STEP_ROWS`
IDLE_STEP_ROWS: Final = 4_096  # a row costs a third less CPU than with `STEP_ROWS`; a first request waits for one step
REST_FACTOR: Final = 3  # about half of a short step is its commit, so builds take an eighth of a serving node's time
REST_MS_MAX: Final = 500
LATE_MS: Final = 120_000  # from then on a build rests less, because inserts may be outrunning it
REST_POLL_MS: Final = 10
INVALID_ROWS_MAX: Final = 1_000

_BUILDING: Final = (IndexPhase.FILLING, IndexPhase.VERIFYING)


class IndexBuilder:
    """Drives the index builds of the shards that this node leads.

    `run()` is its one task. `on_change` is called when an index has come, gone or changed its phase.
    """

    def __init__(self, parts: NodeParts, groups: Groups, on_change: Callable[[], None]) -> None:
        self._parts = parts
        self._groups = groups
        self._on_change = on_change
        self._now_ms = parts.clock.monotonic_ms
        self._wake = asyncio.Event()
        self._options: dict[Replica, TableOptions] = {}  # of the led shards that have or need indexes
        self._map_version = 0  # of those options
        self._began_ms: dict[Replica, int] = {}  # when the present phase took its first step here
        self._short_steps_until_ms = 0
        self._idle_step_rows = SHORT_STEP_ROWS
        self._stepped_index: dict[Replica, int] = {}  # the applied index after the last step
        self._outrun: set[Replica] = set()  # late builds, whose shard had more writes than a short step has rows
        self._obstacles: dict[Replica, str] = {}
        self._invalid: dict[Replica, tuple[int, dict[int, int]]] = {}  # applied index, and counts by index id
        self._log = get_logger("storage.indexes")

    def wake(self) -> None:
        self._wake.set()

    def reports(self) -> list[IndexReport]:
        reports = []
        for replica in filter(self._leads, self._parts.replicas):
            if (options := self._options.get(replica)) is None and not replica.indexes().indexes:
                continue
            wanted = () if options is None else options.indexes
            unlogged = {index.id for index in wanted if not index.error} - replica.indexes().by_id.keys()
            waits_for = self._obstacles.get(replica, "")
            reports += [
                IndexReport(group_id=replica.group, index_id=number, waits_for=waits_for) for number in sorted(unlogged)
            ]
            for index in replica.indexes().indexes:
                report = _report(replica, index)
                report.invalid_rows = self._invalid.get(replica, (0, {}))[1].get(index.spec.id, 0)
                report.waits_for = waits_for if index.phase is IndexPhase.FILLING else ""
                reports.append(report)
        return reports

    async def run(self) -> None:
        reviewed_ms = self._now_ms()
        while True:
            await asyncio.sleep(max(0, reviewed_ms + REVIEW_GAP_MS - self._now_ms()) / 1000)
            self._wake.clear()
            self._review()
            reviewed_ms = self._now_ms()
            due = list(self._options)
            for replica in due:
                self._count_invalid(replica)
                await asyncio.sleep(0)
            while True:
                progress = [await self._step(replica, len(due)) for replica in due]
                due = [replica for replica, made in zip(due, progress, strict=True) if made is not None]
                if not any(progress):
                    await wait_for_event(self._wake, (self._parts.settings.duties_ms if due else REVIEW_MS) / 1000)
                if not due or self._wake.is_set() or self._now_ms() >= reviewed_ms + REVIEW_MS:
                    break

    def _leads(self, replica: Replica) -> bool:
        return self._groups.is_leader(replica.group) and self._parts.replicas.of_group(replica.group) is replica

    def _review(self) -> None:
        model = self._parts.model
        self._options = {}
        self._map_version = model.version
        for replica in filter(self._leads, self._parts.replicas):
            state = replica.state()
            if state is not None and not state.sealed and replica.group in model.view.shards:
                options = model.options(state.table)
                if options.indexes or replica.indexes().indexes:
                    self._options[replica] = options
        self._obstacles = {replica: text for replica, text in self._obstacles.items() if replica in self._options}
        self._began_ms = {replica: ms for replica, ms in self._began_ms.items() if replica in self._options}
        self._stepped_index = {replica: at for replica, at in self._stepped_index.items() if replica in self._options}
        self._outrun.intersection_update(self._options)
        self._invalid = {replica: counts for replica, counts in self._invalid.items() if replica in self._options}

    async def _step(self, replica: Replica, shards: int) -> bool | None:
        """Whether the shard made progress; None if it has nothing to do."""
        try:
            payload = self._next_payload(replica) if self._leads(replica) else None
        except StateCorrupt:
            self._log.info("rows cannot be read; the next leader will continue", shard=replica.shard_id)
            return None
        if not payload:
            return None if payload is None else False
        before = replica.indexes().indexes
        began_ms = self._now_ms()
        requests = self._requests(replica)
        outcome = await self._groups.propose(replica.group, payload, STEP_TIMEOUT_MS)
        after = replica.indexes().indexes
        took_ms = self._now_ms() - began_ms
        if not isinstance(outcome, Committed) or not outcome.result:
            return False
        self._note_writes(replica)
        if [(index.spec, index.phase) for index in before] != [(index.spec, index.phase) for index in after]:
            phases = {index.spec.name: index.phase.name for index in after}
            self._log.info("indexes changed", shard=replica.shard_id, phases=phases)
            self._count_invalid(replica)
            self._began_ms.pop(replica, None)
            self._idle_step_rows = SHORT_STEP_ROWS  # until the node has proved to be idle
            self._on_change()
            return True
        await asyncio.sleep(PAUSE_MS / 1000)
        if self._requests(replica) > requests + 1:
            self._short_steps_until_ms = self._now_ms() + SHORT_STEPS_MS
            self._idle_step_rows = SHORT_STEP_ROWS
            # An insert writes at least two rows, so a build that resumes by then outruns the inserts.
            rows = sum(index.rows for index in after) - sum(index.rows for index in before) or SHORT_STEP_ROWS
            is_late = began_ms - self._began_ms.setdefault(replica, began_ms) >= LATE_MS
            until_written = replica.machine.rows_written + (max(1, rows // shards) if is_late else math.inf)
            until_ms = self._now_ms() + min(REST_MS_MAX, REST_FACTOR * took_ms)
            while self._now_ms() < until_ms and replica.machine.rows_written < until_written:  # noqa: ASYNC110
                await asyncio.sleep(REST_POLL_MS / 1000)
        elif self._now_ms() >= self._short_steps_until_ms:
            self._idle_step_rows = min(2 * self._idle_step_rows, IDLE_STEP_ROWS)
        return True

    def _note_writes(self, replica: Replica) -> None:
        applied = replica.machine.applied_index()
        writes = applied - self._stepped_index.get(replica, applied)
        self._stepped_index[replica] = applied
        now_ms = self._now_ms()
        is_late = now_ms - self._began_ms.get(replica, now_ms) >= LATE_MS
        if is_late and writes > SHORT_STEP_ROWS:
            self._outrun.add(replica)
        else:
            self._outrun.discard(replica)

    def _step_rows(self, replica: Replica) -> int:
        """Short steps would never reach the end of a shard that gets more rows between two of them."""
        return STEP_ROWS if replica in self._outrun else self._idle_step_rows

    def _next_payload(self, replica: Replica) -> bytes | None:
        """Empty if the shard has to wait; None if it has nothing to do."""
        parts = self._parts
        catalog = replica.indexes()
        options = self._options[replica]
        try:
            specs = _specs(replica, options)
        except ValueError as error:
            self._obstacles[replica] = f"{error}: drop it, or upgrade the nodes of {replica.shard_id}"
            return b""
        define = define_payload
        self._obstacles[replica] = ""
        if any(spec.tightens(logged) for spec in specs for logged in catalog.specs):
            define = tighten_payload
            feature = Feature.DECLARED_INDEXES
            if replica.level(parts.levels) < feature.level:
                text = f"is down, or runs a release without {feature.label}: start or upgrade it"
                self._obstacles[replica] = f"a node of {replica.shard_id} {text}"
                return b""
        if specs != catalog.specs and self._map_version > catalog.map_version:
            return b"" if replica.is_held_by_split() else define(self._map_version, specs)
        step_rows = self._step_rows(replica)
        for index in catalog.indexes:
            if index.phase is IndexPhase.FILLING:
                job = f"the index build of {replica.shard_id}"
                nodes = parts.model.nodes_of(replica.shard_id)
                self._obstacles[replica] = parts.disk_account.obstacle(job, nodes)
                if index.spec.has_list:  # its step ends at `STEP_ENTRIES`, so more rows would be read in vain
                    step_rows = min(step_rows, STEP_ROWS)
                return b"" if self._obstacles[replica] else build_payload(NO_STAMP, index.spec.id, step_rows)
        if options.restoring or options.HasField("mirror"):
            return None  # unchecked rows still arrive
        stamp_ms = upkeep_stamp_ms(parts.stamps.of, replica)
        for index in catalog.indexes:
            if index.phase is IndexPhase.VERIFYING or is_repaired(replica.machine.view(), index, stamp_ms):
                is_draining = replica.ledger().oldest_until(index.checked_since)
                return b"" if is_draining else build_payload(stamp_ms, index.spec.id, step_rows)
        return None

    def _requests(self, own: Replica) -> int:
        """A counter of the node's reads and log entries, without the entries of other shards that build an index."""
        total = 0
        for replica in self._parts.replicas:
            is_other_build = replica is not own and any(index.phase in _BUILDING for index in replica.indexes().indexes)
            total += replica.reads + (0 if is_other_build else replica.machine.applied_index())
        return total

    def _count_invalid(self, replica: Replica) -> None:
        applied = replica.machine.applied_index()
        if not self._leads(replica) or self._invalid.get(replica, (0, {}))[0] == applied:
            return
        view = replica.machine.view()
        counts = {}
        try:
            for spec in replica.indexes().specs:
                counts[spec.id] = count_invalid_rows(view, spec, table_of(replica.shard_id), INVALID_ROWS_MAX)
        except StateCorrupt:  # the engine has recorded it, so the replica will be repaired
            return
        self._invalid[replica] = applied, counts


def _specs(replica: Replica, options: TableOptions) -> tuple[IndexSpec, ...]:
    """ValueError for definitions that must not be logged, because this release would stop at them."""
    tags = has_tags(table_of(replica.shard_id))
    specs = tuple(IndexSpec.of(definition, has_tags=tags) for definition in options.indexes if not definition.error)
    for spec in specs:
        encoder_of(spec)
    return specs


def _report(replica: Replica, index: ShardIndex) -> IndexReport:
    report = IndexReport(group_id=replica.group, index_id=index.spec.id, rows=index.rows, strict=index.spec.is_strict)
    report.phase = IndexReport.Phase.Value(index.phase.name)
    for entries in index.violations:
        row_keys = [index.spec.key_of(entry) for entry in entries]
        if len(entries) == 1:
            report.invalid_keys.extend(row_keys)
        else:
            report.duplicates.add(value=index.spec.value_of(entries[0])[POSITION_AT:], keys=row_keys)
    return report
