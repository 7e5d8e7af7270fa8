"""Checks the final rows of a command against unique and strict indexes. Pure.

Both refuse invalid rows. In a unique index, a live row *holds* its value, unless a field is null. It may keep that
value even if a restore has duplicated it.
`kv.finish` cannot fail, so an open part blocks the old and new values of its rows, whether or not they have expired.

Invariant: everything here defines what log entries do, so it never changes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from itertools import chain
from typing import Final, NamedTuple

from flotta_cluster.queue_rows import QUEUE_PREFIX
from flotta_replica.api import LiveView, Overlay, View

from flotta_storage.core import keys
from flotta_storage.core.index_catalog import INVALID, POSITION_AT, IndexSpec, Rows
from flotta_storage.core.ledger import read_ledger
from flotta_storage.core.locking.key_locks import writers_of
from flotta_storage.core.rows import READ_AT_ONCE, UncachedView, header_of
from flotta_storage.core.txn_limits import StepFailure

_QUEUE_ROWS: Final = keys.data_key(QUEUE_PREFIX)
_MISFIT: Final = b"!:"  # the part of a field that does not fit, without its terminator
_KEY_BYTES_SHOWN: Final = 200


class WriteObstacle(NamedTuple):
    """Either a violation, or an open part to wait for."""

    violation: bytes = b""  # a `StepFailure`, then the name of the index; see `_invalid_row` for INVALID_ROW
    vote: int = 0


def find_obstacle(
    overlay: Overlay, specs: Sequence[IndexSpec], proposed: Mapping[bytes, bytes | None], now_ms: int
) -> WriteObstacle | None:
    view = UncachedView(overlay)
    rows = list(proposed.items())
    has_parts = bool(read_ledger(overlay).parts)
    for spec in specs:
        if _refuses_queue_row(spec, rows):
            return _violation(StepFailure.QUEUE_ROW, spec)
        for value, count in _claims(view, spec, rows, now_ms):
            if value.startswith(INVALID, POSITION_AT):
                return _invalid_row(spec, rows)
            others = (entry for entry in _entries(view, value) if keys.data_key(spec.key_of(entry)) not in proposed)
            pending = _entries(view, value, keys.PENDING_ENTRY_PREFIX) if has_parts else ()
            for entry in chain(pending, others):
                if has_parts and (vote := writers_of(view, [spec.key_of(entry)], now_ms)[0]):
                    return WriteObstacle(vote=vote)
                if is_held(view, spec, entry, now_ms):
                    return _violation(StepFailure.DUPLICATE, spec)
            if count > 1:
                return _violation(StepFailure.DUPLICATE, spec)
    return None


def is_uncontended(view: LiveView, specs: Sequence[IndexSpec], rows: Rows, until_ms: int) -> bool:
    """Whether separate writes of these rows pass in any order, at any time up to `until_ms`, if no part is open."""
    if any(_refuses_queue_row(spec, rows) for spec in specs):
        return False
    return not any(
        count > 1 or value.startswith(INVALID, POSITION_AT) or any(view.stream(value, value_end(value), reverse=False))
        for spec in specs
        for value, count in _claims(view, spec, rows, until_ms)
    )


def is_held(view: View, spec: IndexSpec, entry: bytes, now_ms: int) -> bool:
    """Whether the entry belongs to a live row."""
    return entry in spec.entries(_live_rows(view, [keys.data_key(spec.key_of(entry))], now_ms))


def is_exempt(value: bytes) -> bool:
    """Whether a field is null or does not fit, so that rows may share the value."""
    parts = value[POSITION_AT:].split(b"#")
    return b"-:" in parts or _MISFIT in parts


def value_end(value: bytes) -> bytes:
    """The first key after all entries of a valid value."""
    return value[:-1] + b"$"


def _claims(view: View, spec: IndexSpec, rows: Rows, now_ms: int) -> Iterator[tuple[bytes, int]]:
    """The values that are invalid, or unique and new to their rows, each with the number of these rows that have it."""
    entries = spec.entries(rows)
    if not spec.unique:
        yield from ((entry, 1) for entry in entries if entry.startswith(INVALID, POSITION_AT))
        return
    held = set[bytes]()
    row_keys = [row_key for row_key, row in rows if row is not None]
    for start in range(0, len(row_keys), READ_AT_ONCE):
        held.update(spec.entries(_live_rows(view, row_keys[start : start + READ_AT_ONCE], now_ms)))
    values = [spec.value_of(entry) for entry in entries]
    counts = Counter(values)
    for entry, value in zip(entries, values, strict=True):
        if value.startswith(INVALID, POSITION_AT) or not (entry in held or is_exempt(value)):
            yield value, counts[value]


def _refuses_queue_row(spec: IndexSpec, rows: Rows) -> bool:
    """A table with a unique index refuses takes, so it must confirm no job. The first extraction calls jobs invalid."""
    if not spec.unique or spec.rules is None or not spec.rules.skips_queues:
        return False
    return any(row is not None and row_key.startswith(_QUEUE_ROWS) for row_key, row in rows)


def _live_rows(view: View, row_keys: Sequence[bytes], now_ms: int) -> Rows:
    rows = zip(row_keys, view.multi_get(row_keys), strict=True)
    return [(row_key, row) for row_key, row in rows if row is not None and not header_of(row).expired(now_ms)]


def _entries(view: View, value: bytes, prefix: bytes = b"") -> Iterator[bytes]:
    """Lazy: until the index is verified, any number of rows may share the value."""
    return (key[len(prefix) :] for key, _ in view.scan(prefix + value, prefix + value_end(value)))


def _invalid_row(spec: IndexSpec, rows: Rows) -> WriteObstacle:
    """With the second extraction, the index's name is followed by the field and the key, each after a zero byte."""
    if spec.rules is None:
        return _violation(StepFailure.UNINDEXABLE, spec)
    entries = spec.entries(rows)
    key = min(spec.key_of(entry) for entry in entries if entry.startswith(INVALID, POSITION_AT))
    places = []
    for entry in entries:
        parts = spec.value_of(entry)[POSITION_AT:].split(b"#")
        if spec.key_of(entry) == key and _MISFIT in parts:
            places.append(parts.index(_MISFIT))
    path = spec.fields[min(places, default=0)][0]  # a row whose first field does not fit has no other entry
    details = [spec.name.encode(), path.encode(), key[:_KEY_BYTES_SHOWN]]
    return WriteObstacle(bytes((StepFailure.INVALID_ROW,)) + b"\x00".join(details))


def _violation(failure: StepFailure, spec: IndexSpec) -> WriteObstacle:
    return WriteObstacle(bytes((failure,)) + spec.name.encode())
