"""The interfaces of a replica: the engine below it, and the commands above it.

An `Engine` stores rows in named spaces. A replica has one, and a second one while it is restored. A `Registry` has the
commands that log entries name. `Machine` (`machine.py`) joins both: it is the `StateMachine` that a replicated group
drives.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol

from flotta_replica.merged_keys import KeyRanges
from flotta_replica.overlay import Layer
from flotta_replica.view import Row as Row
from flotta_replica.view import View as View


class LiveView(View, Protocol):
    """The rows of a machine, as they are at each call."""

    def stream(self, low: bytes, high: bytes, *, reverse: bool) -> Iterator[Row]:
        """Like `scan`, but cheap to begin, for the machine's own thread. The call freezes the state."""

    def stream_keys(self, low: bytes, high: bytes, *, reverse: bool) -> Iterator[Row]:
        """Like `stream`, for a native reader that needs many keys and no values."""

    def stream_ranges(self, ranges: KeyRanges) -> Iterator[Row]:
        """Like `stream`, for ranges with a single head."""

    def due(self, low: bytes, high: bytes, end: bytes, limit: int) -> list[bytes]:
        """The first keys with low <= key < high of an index that lies between `low` and `end`. It is made for an index
        that is asked often with a growing `high`, such as the current time. After the first call, calls seldom read
        anything while no row is due."""


class FrozenView(View, Protocol):
    """A view that no later write changes. It must be closed."""

    def stream_ranges(self, ranges: KeyRanges) -> Iterator[Row]:
        """Like `merged_keys.merge_scans`, but faster. No other thread may read the view meanwhile."""

    def close(self) -> None: ...


class SlicedView(Protocol):
    """Frozen rows that are read in short steps, without filling the block cache. It must be closed."""

    def slices(self, low: bytes, high: bytes) -> Iterator[list[Row]]:
        """The rows with low <= key < high, in order. A slice has a bounded size and takes a bounded time, so it may be
        empty. Where slices end differs from call to call."""

    def close(self) -> None: ...


class KnownGaps(Protocol):
    """Key ranges without rows (*gaps*). Scans jump over them, and report new ones."""

    def after(self, low: bytes) -> bytes:
        """The first position from `low` on that is in no gap."""

    def before(self, high: bytes) -> bytes:
        """The position below which the last row before `high` must be."""

    def above(self, low: bytes) -> tuple[bytes, bytes] | None:
        """The first gap that begins at `low` or later."""

    def below(self, high: bytes) -> tuple[bytes, bytes] | None:
        """The last gap that ends at `high` or earlier."""

    def learn(self, low: bytes, high: bytes, took_ns: int = 0) -> None:
        """Report that there is no row with low <= key < high, and how long the search took."""

    def is_live(self) -> bool:
        """Whether the state that these gaps belong to is still the live one."""


GapSource = Callable[[], KnownGaps | None]
"""Returns the gaps of the state that a view shows, or None once they belong to another state."""


class EngineView(View, Protocol):
    """A view that an engine gives. Its scans can use gaps."""

    def scan(
        self,
        low: bytes,
        high: bytes | None,
        *,
        reverse: bool = False,
        limit: int | None = None,
        gaps: GapSource | None = None,
    ) -> Iterator[Row]:
        """As `View.scan`. With `gaps` the scan jumps over known gaps, and reports where it had to pass many deleted
        rows."""


SlowStep = Callable[[bytes, bytes, int], None]
"""(low, high, took_ns): a stream took long to find that this range has no row."""


class LiveEngineView(EngineView, Protocol):
    """The live rows of a space in an engine."""

    def stream(self, low: bytes, high: bytes, on_slow: SlowStep, *, reverse: bool) -> Iterator[Row]:
        """As `LiveView.stream`."""

    def first_keys(self, low: bytes, high: bytes, limit: int) -> list[bytes]:
        """The first `limit` keys with low <= key < high."""


class FrozenEngineView(EngineView, FrozenView, Protocol):
    """The frozen rows of a space in an engine."""

    def stream_ranges(self, ranges: KeyRanges, on_slow: SlowStep | None = None) -> Iterator[Row]: ...


class Writes(Protocol):
    """Tracks which writes to a space are on disk. Each write has a number, higher than those of all writes before
    it."""

    def last(self) -> int:
        """The number of the last write; 0 if this process has made none."""

    def flushed(self) -> int:
        """All writes up to this number are on disk, whatever triggered the flush."""


class Engine(Protocol):
    """Stores rows in named spaces. A write is atomic within its space, and visible at once. It is safe from a power cut
    once a flush that began after it has completed. After a crash each space is at one of its flushed states. A
    missing space raises KeyError. An unreadable row raises StateCorrupt, which a restore repairs. After any other
    OSError the node must end, unless `compact` says otherwise."""

    def spaces(self) -> list[str]:
        """All names, sorted. The caller must not change the list."""

    def create(self, space: str, *, small: bool = False) -> None:
        """Durable at return. ValueError if the space exists. Small spaces share memory, files, flushes and compactions,
        so that one costs next to nothing. Otherwise they are like any space."""

    def create_many(self, spaces: Sequence[str], *, small: bool = False) -> None:
        """Create several spaces. Many small ones together take hardly longer than one."""

    def drop(self, space: str) -> None:
        """Durable at return. Frozen views of the space stay readable until they are closed."""

    def view(self, space: str) -> LiveEngineView: ...

    def freeze(self, space: str, high: bytes | None = None) -> FrozenEngineView:
        """The rows as they are now. With `high`, rows from there on may be missing, and a scan stops there instead of
        walking over rows that were deleted behind it."""

    def freeze_sliced(self, space: str) -> SlicedView:
        """The rows as they are now, for a pass over all of them that must not hold up other work."""

    def write(
        self, space: str, puts: Sequence[Row], deletes: Sequence[bytes], cleared: Sequence[tuple[bytes, bytes]] = ()
    ) -> None:
        """Write one atomic batch. First all rows of the ranges in `cleared` (low <= key < high) are deleted, in a time
        that does not depend on their number. `puts` and `deletes` name different keys."""

    def prepare(
        self, space: str, puts: Sequence[Row], deletes: Sequence[bytes], cleared: Sequence[tuple[bytes, bytes]] = ()
    ) -> Callable[[], None]:
        """Do the work of a `write` in advance. Nothing changes until the returned function is called."""

    def flush(self, space: str) -> None:
        """Write the space to disk. Blocks, releases the GIL, and may be called from any thread. After an OSError the
        node must end."""

    def compact(self, space: str) -> None:
        """Rewrite the space's files without deleted and replaced rows. Blocks, and may be called from any thread. An
        OSError with ENOSPC does no harm: there was no room for the new files."""

    def bytes_unflushed(self, space: str) -> int: ...

    def writes(self, space: str) -> Writes: ...

    def close(self) -> None: ...


@dataclass(slots=True)
class Command:
    """One command of the log, as a vector handler gets it. Handlers must not change it. It is not frozen, because the
    hot path makes one for each command, and a frozen one takes four times as long to make."""

    index: int
    revision: int  # the replica's revision base + index
    now_ms: int  # group time at this entry: max(previous group time, the entry's stamp)
    args: bytes


Overlay = Layer
"""The state while entries are applied. Reads see the earlier writes of the same entries; the engine gets all writes in
one batch."""

VectorHandler = Callable[[Overlay, Sequence[Command]], list[Any]]
"""Applies consecutive commands of one name, and returns one result for each. A rejection is a result, too."""


class BulkResult(NamedTuple):
    """The outcome of the entries that a bulk handler has applied."""

    puts: list[Row]  # no key may be in `deletes` too
    deletes: list[bytes]  # no row that is kept in memory
    results: Sequence[Any]  # one for each entry
    now_ms: int  # group time after the entries
    kept: Mapping[bytes, bytes] | None = None  # the rows among `puts` that are kept in memory
    notes: Sequence[Any] | None = None  # for `Recorder.applied`; None: `Recorder.applied_in_bulk` gets the entries


BulkHandler = Callable[[View, Mapping[bytes, bytes | None], Sequence[bytes], int, int], BulkResult]
"""(view, kept rows, payloads, revision of the first entry, group time before it): applies the first entry, which calls
one of its commands, and as many of the following ones as it likes. The outcome must not depend on how many those are.
The view is a `LiveView`, unless it is a `CorruptView`."""


class WriteFollower(Protocol):
    """Is notified of each write of a machine."""

    def wrote(self, puts: Sequence[Row], deletes: Sequence[bytes], cleared: Sequence[tuple[bytes, bytes]]) -> None:
        """The engine has taken this write (`Engine.write`)."""


class Recorder(Protocol):
    """Is notified of everything that a machine's entries change, in the same step, right after the engine's write. So
    it knows exactly the changes that can be read. Invariant: the machine works the same with and without a recorder."""

    def applied(self, notes: Sequence[Any]) -> None:
        """Entries were applied. `notes`: what the handlers of their commands give to `Overlay.note`, in the order of
        the entries."""

    def applied_in_bulk(self, revision: int, now_ms: int, payloads: Sequence[bytes], results: Sequence[Any]) -> None:
        """Entries were applied by a bulk handler that makes no notes, with these results. `revision`: that of the first
        one. `now_ms`: the group time before it."""

    def replaced(self) -> None:
        """A snapshot has replaced all rows."""
