"""The state machine of one replica: applies log entries to its rows, and flushes, snapshots and restores them.

Invariants:
- Rows, applied index, term, members and group time change together in one engine write. An `apply_many` may make
  several writes, each of whole entries.
- Entries are applied in index order, each once. Any other entry changes no row, and counts as a failed apply.
- Revisions only grow. The command `flotta.revisions` raises the revision base.
- Group time is the greatest stamp so far. It never goes back, and no clock is read here.
- After a failed apply the machine applies nothing more. The node exits, and its next start replays the log from the
  durable state. If rows could not be read, a storage node keeps running instead, and a restore repairs the machine.
- An unreadable row is never treated as absent, unless the registry allows it and no other replica has the row.
- A restore takes effect as a whole and durably, or not at all (`generations.py`).

All calls come from one thread, except for `freeze` and the functions that `flush` and `compact` return.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Sequence
from itertools import chain
from typing import Any, Final, NamedTuple

from flotta_consensus.api import EntryKind, EntryRun, Failpoints, LogEntry, Members, NoFailpoints, StateCorrupt
from flotta_native import BlockCounts

from flotta_replica import keys
from flotta_replica.api import BulkHandler, Engine, FrozenView, LiveView, Recorder, Row, SlicedView, View, WriteFollower
from flotta_replica.block_summaries import BlockSummaries
from flotta_replica.codec import wire_of
from flotta_replica.durable_index import DurableIndex
from flotta_replica.engine.gaps import FrozenGapView, Gaps, GapView
from flotta_replica.engine.read_errors import CorruptView, RemovedView
from flotta_replica.entry_execution import EntryExecutor, Execution, PreparedEntry, PreparedWrite
from flotta_replica.errors import MachineError
from flotta_replica.generations import check_name, current, drop, generations, space_of, sweep
from flotta_replica.machine_header import Header, encode_members, encode_state, read_header
from flotta_replica.new_machine import FIRST_INDEX, FIRST_TERM, begin, finish
from flotta_replica.registry import Registry
from flotta_replica.snapshot import FrozenSnapshot, MachineSink

_NORMAL = EntryKind.NORMAL

SLICE_ENTRIES: Final = 64
"""Vector handlers hold every row that they read until the write, so they get at most this many entries at a time."""
BULK_GROWTH: Final = 8
"""A bulk handler may work on all entries that it gets, and then apply only a few. So it gets at most this many times
as many as it has just applied."""


class _Breakpoint(NamedTuple):
    """A breakpoint in a state machine: the payload of a log entry, and the callback for when it is reached."""

    payload: bytes
    reached: Callable[[], None]


class Machine:
    """The state machine of one replica. Make it with `create`, `create_empty`, `open` or `open_lost`."""

    def __init__(
        self,
        engine: Engine,
        space: str,
        registry: Registry,
        generation: int,
        header: Header,
        failpoints: Failpoints,
        *,
        is_lost: bool = False,
    ) -> None:
        self._engine = engine
        self.name = space
        self._registry = registry
        self._executor = EntryExecutor(space, registry)
        self._failpoints = failpoints
        self._generation = generation
        self._space = space_of(space, generation)
        self._gaps = Gaps()
        self._view: LiveView = GapView(engine.view(self._space), self._gaps)
        self._kept = dict.fromkeys(registry.kept_rows) if is_lost else _kept(self._view, registry)
        self._header = header
        self.block_counts = BlockCounts()
        self.block_summaries = BlockSummaries()
        self.version = 0  # grows with each write, restore and removal
        self.rows_written = 0  # puts and deletes since the machine was opened, of index rows too
        self.range_changes = 0  # range deletes and restores, which change an unknown number of rows
        self._index_given = header.index  # the part of the index that did not come from entries applied here
        self._durable = DurableIndex(engine.writes(self._space), header.index)
        self._sink: MachineSink | None = None
        self._dead: str | None = None
        self._is_corrupt = False  # whether corrupt rows are the reason
        self._prepared: PreparedEntry | None = None
        self._on_kept: Callable[[], None] | None = None
        self._row_watchers: dict[bytes, Callable[[], None]] = {}
        self._recorder: Recorder | None = None
        self._breakpoint: _Breakpoint | None = None
        self.follower: WriteFollower | None = None
        """Gets every write. The machine resets it when its writes no longer describe how its rows change: at a restore,
        at its removal, and when it applies entries without rows that are corrupt."""

    @classmethod
    def create(
        cls,
        engine: Engine,
        space: str,
        registry: Registry,
        *,
        members: Members,
        revision_base: int = 0,
        rows: Iterable[Row] = (),
        group_time_ms: int = 0,
        failpoints: Failpoints | None = None,
    ) -> Machine:
        """Create one of the first voters. All of them start with the same `rows`, at index 1 and term 1. Durable at
        return. ValueError if the machine exists; the remains of an interrupted attempt are deleted."""
        header = Header(FIRST_INDEX, FIRST_TERM, group_time_ms, revision_base, members)
        return cls._create(engine, space, registry, header, rows, failpoints or NoFailpoints())

    @classmethod
    def create_empty(
        cls, engine: Engine, space: str, registry: Registry, *, failpoints: Failpoints | None = None
    ) -> Machine:
        """Create a replica that gets its first state by snapshot. Durable at return."""
        header = Header(0, 0, 0, 0, Members())
        return cls._create(engine, space, registry, header, (), failpoints or NoFailpoints())

    @classmethod
    def open(cls, engine: Engine, space: str, registry: Registry, *, failpoints: Failpoints | None = None) -> Machine:
        """Open the machine at its last durable state, or a later one. KeyError if there is none. StateCorrupt if its
        own rows cannot be read; then use `open_lost`."""
        check_name(space)
        generation = current(engine, space)
        if generation is None:
            raise KeyError(f"no machine {space!r} in this engine")
        sweep(engine, space)
        physical = space_of(space, generation)
        if engine.bytes_unflushed(physical):
            engine.flush(physical)
        header = read_header(engine.view(physical))
        if header is None:
            raise MachineError(f"machine {space!r} has no members row")
        return cls(engine, space, registry, generation, header, failpoints or NoFailpoints())

    @classmethod
    def open_lost(
        cls, engine: Engine, space: str, registry: Registry, *, failpoints: Failpoints | None = None
    ) -> Machine:
        """Open a machine whose own rows cannot be read. It is at index 0, and only a `restore` can fill it. Until then
        its files stay as they are."""
        generation = generations(engine, space)[-1]
        header = Header(0, 0, 0, 0, Members())
        machine = cls(engine, space, registry, generation, header, failpoints or NoFailpoints(), is_lost=True)
        machine._dead = "its own rows cannot be read"
        machine._is_corrupt = True
        return machine

    @classmethod
    def _create(
        cls, engine: Engine, space: str, registry: Registry, header: Header, rows: Iterable[Row], failpoints: Failpoints
    ) -> Machine:
        (made,) = begin(engine, [space], failpoints)
        made.write(rows)
        finish([(made, header)])
        return cls(engine, space, registry, made.generation, header, failpoints)

    def applied_index(self) -> int:
        return self._header.index

    def entries_applied(self) -> int:
        """The number of entries applied since the machine was created or opened, without those that a snapshot
        contained."""
        return self._header.index - self._index_given

    def applied_term(self) -> int:
        return self._header.term

    def durable_index(self) -> int:
        return self._durable.newest(self._header.index)

    def members(self) -> Members:
        return self._header.members

    def group_time_ms(self) -> int:
        return self._header.group_time_ms

    @property
    def revision_base(self) -> int:
        return self._header.revision_base

    def revision(self, index: int) -> int:
        """The revision of an entry after the last `flotta.revisions`; for earlier entries the result is too high. The
        revision of the newest entry never goes back, also over splits and restores."""
        return self._header.revision_base + index

    def view(self) -> LiveView:
        """The live state. Take a new view after a restore. Each call on it sees whole batches, but a batch may come
        between two calls; `freeze` prevents that."""
        return self._view

    def kept_row(self, key: bytes) -> bytes | None:
        """A row that the registry keeps in memory (`Registry.keep_row`). KeyError for any other row."""
        return self._kept[key]

    def watch_kept(self, changed: Callable[[], None]) -> None:
        """Have `changed` called after each batch that wrote a kept row, and after each restore, in the machine's
        thread."""
        self._on_kept = changed

    def watch_row(self, key: bytes, changed: Callable[[], None]) -> None:
        """Like `watch_kept`, for one kept row that changes often. `watch_kept` then ignores this row."""
        self._row_watchers[key] = changed

    def record(self, recorder: Recorder | None) -> None:
        """Report all changes to `recorder` from now on. None: stop reporting."""
        self._recorder = recorder

    def set_breakpoint(self, payload: bytes, reached: Callable[[], None]) -> None:
        """Have `reached` called once, when the next entry with this payload is the last one applied. This replaces an
        earlier breakpoint."""
        self._breakpoint = _Breakpoint(payload, reached)

    def clear_breakpoint(self, reached: Callable[[], None]) -> None:
        if self._breakpoint is not None and self._breakpoint.reached is reached:
            self._breakpoint = None

    def freeze(self) -> FrozenView:
        """The state as it is now. It must be closed. See `Engine.freeze`."""
        return self._engine.freeze(self._space)

    def freeze_sliced(self) -> SlicedView:
        """See `Engine.freeze_sliced`."""
        return self._engine.freeze_sliced(self._space)

    def freeze_below(self, high: bytes) -> FrozenView:
        """The rows below `high` as they are now, for the machine's own thread. Scans use known gaps, as those of `view`
        do. It must be closed."""
        return FrozenGapView(self._engine.freeze(self._space, high), self._view, self._gaps)

    def prepare_entry(self, payload: bytes, term: int) -> None:
        """Execute an entry that was just proposed, while the log makes it durable. The next `apply_many` uses the
        outcome if it gets this entry alone. Otherwise nothing has happened, so the command may change nothing but the
        overlay."""
        self._prepared = None
        if self._dead is None and self._header.index:
            entry = LogEntry(self._header.index + 1, term, _NORMAL, payload)
            with contextlib.suppress(Exception):  # `apply_many` runs the entry again, and raises the same error
                execution = self._execute([entry])
                self._prepared = PreparedEntry(payload, self._header, execution, self._prepare(execution))

    def discard_prepared_entry(self) -> None:
        """The entry will not be committed, or not soon."""
        self._prepared = None

    def apply_many(self, entries: Sequence[LogEntry]) -> Sequence[Any]:
        self._check_alive()
        if not entries:
            return []
        if self._header.index == 0:
            raise MachineError(f"machine {self.name} is empty: its first state must come by snapshot")
        if self._breakpoint is not None and (place := _place_of(self._breakpoint.payload, entries)) is not None:
            return self._apply_around(self._breakpoint, entries, place + 1)
        ahead, self._prepared = self._prepared, None
        try:
            if ahead is not None and ahead.matches(entries, self._header):
                return self._write(ahead.execution, ahead.prepared)
            return self._apply_slices(entries)
        except BaseException as error:
            self._dead = f"an apply failed ({type(error).__name__}: {error})"
            self._is_corrupt = isinstance(error, StateCorrupt)
            raise

    def _apply_around(self, stop: _Breakpoint, entries: Sequence[LogEntry], count: int) -> list[Any]:
        """Apply `count` entries, report the breakpoint, and apply the others."""
        self._breakpoint = None
        results = list(self.apply_many(entries[:count]))
        stop.reached()
        results += self.apply_many(entries[count:])
        return results

    def _check_alive(self) -> None:
        if self._dead is not None:
            raise MachineError(f"machine {self.name} accepts no more entries: {self._dead}")

    def _apply_slices(self, entries: Sequence[LogEntry]) -> Sequence[Any]:
        """Each slice of the entries is one write."""
        before = self._header.index
        payloads = _payloads_of(entries, before + 1)
        handler = self._registry.bulk_handler
        wires = self._registry.bulk_wires
        bulk_entries_max = len(entries)
        slices: list[Sequence[Any]] = []
        while (start := self._header.index - before) < len(entries):
            if handler is not None and wire_of(payloads[start]) in wires:
                results = self._apply_bulk(handler, entries, start, payloads[start : start + bulk_entries_max])
                bulk_entries_max = BULK_GROWTH * len(results)
            else:
                end = min(start + SLICE_ENTRIES, len(entries))
                end = next((at for at in range(start + 1, end) if wire_of(payloads[at]) in wires), end)
                execution = self._execute(entries[start:end])
                results = self._write(execution, self._prepare(execution))
            slices.append(results)
        return slices[0] if len(slices) == 1 else list(chain.from_iterable(slices))

    def _apply_bulk(
        self, handler: BulkHandler, entries: Sequence[LogEntry], start: int, payloads: Sequence[bytes]
    ) -> Sequence[Any]:
        """Apply the first of `payloads`, which belongs to the entry at `start`, and any number of the others."""
        header = self._header
        revision = header.revision_base + header.index + 1
        try:
            made = handler(self._view, self._kept, payloads, revision, header.group_time_ms)
        except StateCorrupt:
            if not self._spares_lost_rows():
                raise
            self.follower = None
            made = handler(CorruptView(self._view), self._kept, payloads, revision, header.group_time_ms)
        count = len(made.results)
        if not 0 < count <= len(payloads):
            raise MachineError(
                f"machine {self.name}: the bulk handler gave {count} results for {len(payloads)} entries"
            )
        term = entries[start + count - 1].term
        after = Header(header.index + count, term, made.now_ms, header.revision_base, header.members)
        state = encode_state(after.index, after.term, after.group_time_ms, after.revision_base)
        made.puts.insert(0, (keys.META_STATE, state))  # after a large row, it would make the batch grow by copying
        self._failpoints.reach("machine.apply_before_write")
        self._engine.write(self._space, made.puts, made.deletes)
        self._note_write(made.puts, made.deletes, ())
        if made.kept:
            self._kept.update(made.kept)
        self._header = after
        self._failpoints.reach("machine.apply_written")
        if self._recorder is not None and made.notes is None:
            self._recorder.applied_in_bulk(revision, header.group_time_ms, payloads[:count], made.results)
        if self._recorder is not None and made.notes is not None:
            self._recorder.applied(made.notes)
        if self.follower is not None:
            self.follower.wrote(made.puts, made.deletes, ())
        if made.kept:
            self._report_kept(made.kept)
        return made.results

    def _execute(self, entries: Sequence[LogEntry]) -> Execution:
        try:
            return self._executor.execute(self._view, self._kept, self._header, entries)
        except StateCorrupt:
            if not self._spares_lost_rows():
                raise
            self.follower = None
            return self._executor.execute(CorruptView(self._view), self._kept, self._header, entries)

    def _spares_lost_rows(self) -> bool:
        """Whether commands continue without corrupt rows, because no other replica has them either."""
        members = self._header.members
        is_alone = len(members.voters) == 1 and not members.learners and not members.outgoing
        return is_alone and self._registry.spares_lost_rows

    def _prepare(self, execution: Execution) -> PreparedWrite:
        """Add the machine's own rows, and prepare the engine's write."""
        overlay = execution.overlay
        header = execution.header
        if overlay.wrote(keys.META_STATE) or overlay.wrote(keys.META_MEMBERS):
            raise MachineError("a command wrote the machine's own rows")
        state = encode_state(header.index, header.term, header.group_time_ms, header.revision_base)
        overlay.put(keys.META_STATE, state)
        if header.members is not self._header.members:
            overlay.put(keys.META_MEMBERS, encode_members(header.members))
        puts, deletes = overlay.writes()
        kept = {key: overlay.get(key) for key in self._kept if overlay.wrote(key)}
        return PreparedWrite(puts, deletes, kept, self._engine.prepare(self._space, puts, deletes, overlay.cleared))

    def _write(self, execution: Execution, prepared: PreparedWrite) -> list[Any]:
        """Store a prepared write. It is the state from here on."""
        overlay = execution.overlay
        self._failpoints.reach("machine.apply_before_write")
        prepared.write()
        self._note_write(prepared.puts, prepared.deletes, overlay.cleared)
        self._kept.update(prepared.kept)
        self._header = execution.header
        self._failpoints.reach("machine.apply_written")
        if self._recorder is not None:
            self._recorder.applied(overlay.notes)
        if self.follower is not None:
            self.follower.wrote(prepared.puts, prepared.deletes, overlay.cleared)
        if prepared.kept:
            self._report_kept(prepared.kept)
        return execution.results

    def _note_write(
        self, puts: Sequence[Row], deletes: Sequence[bytes], cleared: Sequence[tuple[bytes, bytes]]
    ) -> None:
        """Follows each write to the engine, before anything can read. Gaps and counts are wrong if it misses one."""
        if cleared:
            self._gaps.cleared(cleared)
            self.range_changes += 1
        self.block_summaries.wrote(puts, deletes, cleared)
        self.version += 1
        self.rows_written += len(puts) + len(deletes)
        self._gaps.wrote(puts, deletes)
        self.block_counts.wrote(puts, deletes, cleared)

    def _report_kept(self, changed: Iterable[bytes]) -> None:
        for watcher in dict.fromkeys(self._row_watchers.get(key, self._on_kept) for key in changed):
            if watcher is not None:
                watcher()

    def flush(self) -> Callable[[], int]:
        index = self._header.index
        durable = self._durable
        generation = self._generation
        space = self._space

        def run() -> int:
            try:
                self._engine.flush(space)
            except KeyError:
                # A restore or a removal came first. A restored state is durable at a higher index.
                if generation == self._generation and self._dead is None:
                    raise
                return index
            durable.flushed(index)
            return index

        return run

    def compact(self) -> Callable[[], None]:
        """A function, for any thread, that rewrites the files of the present state without deleted rows."""
        space = self._space

        def run() -> None:
            # If the space is gone, a restore has replaced it with new files, or the replica was removed.
            with contextlib.suppress(KeyError):
                self._engine.compact(space)

        return run

    def snapshot(self) -> FrozenSnapshot:
        if self._header.index == 0:
            raise MachineError(f"machine {self.name} is empty and has no snapshot to give")
        return FrozenSnapshot(self._header, self.freeze())

    def restore(self, size_bytes: int = 0) -> MachineSink:
        """Begin to replace the state. An earlier sink that is not finished is aborted."""
        if not self._is_corrupt:
            self._check_alive()
        if self._sink is not None:
            self._sink.abort()
        generation = generations(self._engine, self.name)[-1] + 1
        self._sink = MachineSink(
            self._engine,
            self.name,
            generation,
            self._failpoints,
            size_bytes=size_bytes,
            applied_index=self.applied_index,
            committed=self._switch,
        )
        return self._sink

    def _switch(self, generation: int, header: Header) -> None:
        old = [number for number in generations(self._engine, self.name) if number < generation]
        self.follower = None
        self._sink = None
        self._prepared = None
        if self._is_corrupt:
            self._dead = None
            self._is_corrupt = False
        self._generation = generation
        self._space = space_of(self.name, generation)
        self._gaps = Gaps()
        self._view = GapView(self._engine.view(self._space), self._gaps)
        self._kept = _kept(self._view, self._registry)
        self._index_given += header.index - self._header.index
        self.range_changes += 1
        self.block_counts.replaced()
        self._header = header
        self._durable = DurableIndex(self._engine.writes(self._space), header.index)
        self.version += 1
        self.block_summaries.clear()
        drop(self._engine, self.name, old)
        self._failpoints.reach("machine.restore_dropped")
        if self._recorder is not None:
            self._recorder.replaced()
        self._report_kept((b"", *self._row_watchers))

    def destroy(self) -> None:
        """Drop all rows. May be repeated, also after a crash in the middle: `open` what is left, and destroy that."""
        self._dead = "it was destroyed"
        self._is_corrupt = False
        self.follower = None
        self._prepared = None
        if self._sink is not None:
            self._sink.abort()
            self._sink = None
        # Histories and statistics outlive a replica. They must not keep its files on disk through this machine.
        self._view = RemovedView()
        self.version += 1
        self.block_counts.replaced()
        self.block_summaries.clear()
        self._durable.release()
        drop(self._engine, self.name, generations(self._engine, self.name))


def _payloads_of(entries: Sequence[LogEntry], first: int) -> Sequence[bytes]:
    """Empty for an entry that is no command, or whose index does not count up from `first`."""
    if isinstance(entries, EntryRun) and entries.first == first:
        return entries.payloads
    numbered = enumerate(entries, first)
    return [entry.payload if entry.index == at and entry.kind is _NORMAL else b"" for at, entry in numbered]


def _place_of(payload: bytes, entries: Sequence[LogEntry]) -> int | None:
    return next((place for place, entry in enumerate(entries) if entry.payload == payload), None)


def _kept(view: View, registry: Registry) -> dict[bytes, bytes | None]:
    keys_kept = registry.kept_rows
    return dict(zip(keys_kept, view.multi_get(keys_kept), strict=True))
