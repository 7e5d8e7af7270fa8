"""A change to a table, as delivered by a watch."""

from __future__ import annotations

from collections.abc import Callable, MutableMapping, Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Generic

from flotta_cluster.hashing import shard_index, tag_of

from flotta.models import Entry, V


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class Change(Generic[V]):
    """The effect of one write on the watched keys of one shard (unless `revision` is 0). A write is a put, a whole
    transaction, a group of functions called at the same time, or a set of keys that expired together. The ranges in
    `cleared` were deleted first, then `rows` were written."""

    revision: int
    """Increases with each change to a shard. Revision 0 occurs only in a watch with `present`: for the rows that
    existed when it started, and for the empty change that follows them. If the connection drops before that, a change
    clears the delivered rows and all rows are sent again."""
    time_ms: int
    """When the change happened, in Unix milliseconds on the shard's clock; 0 if `revision` is 0."""
    cleared: list[tuple[bytes, bytes | None]]
    """Deleted ranges, low <= key < high; a high of None is unbounded. Only this shard's keys were deleted."""
    rows: list[tuple[bytes, V | None]]
    """Each key with its new value, or None if the key was deleted or expired. If a watch's change has deleted ranges,
    this raises InvalidArgumentError until you have read `cleared` or called `clears`."""
    shard_index: int = 0
    """The shard's index: it holds the keys whose hash modulo `shard_count` equals this number."""
    shard_count: int = 1
    _has_tags: bool = field(default=False, repr=False)  # whether only the part of a key between { and } is hashed
    # For each row its version, and when it was created, updated and expires. No messages: each would keep a whole
    # response in memory.
    _times: Sequence[tuple[int, int, int, int]] = field(default=(), repr=False, compare=False)
    # Set by `guarded`, which leaves `cleared` and `rows` unset until `cleared` is read. So `cleared` is declared first,
    # for the functions that read all fields.
    _withheld: Change[V] | None = field(default=None, repr=False, compare=False)
    _rows_error: Callable[[], Exception] = field(default=AttributeError, repr=False, compare=False)  # while withheld

    if not TYPE_CHECKING:  # a type checker would accept any attribute

        def __getattr__(self, name: str) -> Any:
            if name == "rows":
                raise self._rows_error()
            if name != "cleared":
                raise AttributeError(f"'Change' object has no attribute {name!r}", name=name, obj=self)
            if (whole := self._withheld) is not None:
                object.__setattr__(self, "rows", whole.rows)
                object.__setattr__(self, "cleared", whole.cleared)
                object.__setattr__(self, "_withheld", None)
            return object.__getattribute__(self, "cleared")

    def __repr__(self) -> str:
        whole = self._withheld or self
        return (
            f"Change(revision={self.revision}, time_ms={self.time_ms}, rows={whole.rows!r}, cleared={whole.cleared!r},"
            f" shard_index={self.shard_index}, shard_count={self.shard_count})"
        )

    @property
    def entries(self) -> list[Entry[V]]:
        """The rows that were written, with their versions and times, as `get` returns them. Deleted keys appear only in
        `rows` and `cleared`."""
        return [
            Entry(key, value, *times)
            for (key, value), times in zip((self._withheld or self).rows, self._times, strict=True)
            if value is not None
        ]

    def clears(self, key: bytes) -> bool:
        """Whether `key` is in a deleted range, and belongs to this shard."""
        return any(low <= key and (high is None or key < high) for low, high in self.cleared) and self._owns(key)

    def _owns(self, key: bytes) -> bool:
        if self.shard_count == 1:
            return True
        return shard_index(tag_of(key) if self._has_tags else key, self.shard_count) == self.shard_index

    def update(self, copy: MutableMapping[bytes, V]) -> None:
        """Apply this change to `copy`, a dict of keys and values.

        It checks all keys of `copy` for each deleted range, so a live copy is faster if there are many.
        """
        if self.cleared:
            for key in [key for key in copy if self.clears(key)]:
                del copy[key]
        for key, value in self.rows:
            if value is None:
                copy.pop(key, None)
            else:
                copy[key] = value


def with_deleted_keys(change: Change[V], keys: Sequence[bytes]) -> Change[V]:
    """The change with the keys that its ranges have deleted, first among its rows."""
    written = {key for key, _ in change.rows}
    deleted: list[tuple[bytes, V | None]] = [(key, None) for key in keys if key not in written]
    return replace(change, rows=deleted + change.rows, _times=[*[(0, 0, 0, 0)] * len(deleted), *change._times])
