"""Decides how `flotta table undo` treats each key, from its rows in two restored copies and in the live table. Pure.

Invariant: a row is written only on condition that it is still as in the later copy: absent, or of the same version. So
no later write is overwritten, even one that stored the same value, and a repeated run writes no row twice.
"""

from __future__ import annotations

import enum
import heapq
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import groupby
from typing import Final, NamedTuple

from flotta_cluster.hashing import has_tags
from flotta_cluster.queue_rows import QUEUE_PREFIX
from flotta_cluster.requests.request_limits import TTL_MS_MAX

from flotta.models import Delete, Entry

EXPIRY_SLACK_MS: Final = 60_000
"""A cluster that takes no expiry times gets a TTL, which moves the row's expiry by the latency of that request."""


class Verdict(enum.StrEnum):
    """What happens to a key that differs between the copies. The values appear in JSON output."""

    UPDATE = "update"
    INSERT = "insert"
    DELETE = "delete"
    ALREADY_REVERTED = "already_reverted"
    IGNORED = "ignored"  # it belongs to a queue
    CHANGED_LATER = "changed_later"
    NEVER_CHANGED = "never_changed"  # the live row contradicts the order of the copies
    COPY_MODIFIED = "copy_modified"  # the earlier copy was probably written to
    CONFLICT = "conflict"  # in a unique index
    REFUSED = "refused"


WRITES: Final = (Verdict.UPDATE, Verdict.INSERT, Verdict.DELETE)


class KeyRows(NamedTuple):
    """One key in the three tables. None: it is absent there, or has expired."""

    key: bytes
    before: Entry | None
    after: Entry | None
    live: Entry | None


@dataclass(frozen=True, slots=True)
class Restore:
    """A conditional write of a row as it was. `ttl_ms` is what is left until `expire_time_ms`; 0: it never expires."""

    key: bytes
    value: bytes
    if_version: int
    expire_time_ms: int = 0
    ttl_ms: int = 0
    create_time_ms: int = 0  # 0: the live row has the right one


class Revert(NamedTuple):
    """A pending write. `target` None: delete the row. `if_version` 0: the key must be absent."""

    key: bytes
    target: Entry | None
    if_version: int
    create_time_ms: int = 0  # of `target`, if the live row does not have that any more

    @property
    def size(self) -> int:
        return len(self.key) + (0 if self.target is None else len(self.target.value))

    @property
    def verdict(self) -> Verdict:
        if self.target is None:
            return Verdict.DELETE
        return Verdict.UPDATE if self.if_version else Verdict.INSERT

    @property
    def expire_time_ms(self) -> int:
        return 0 if self.target is None else self.target.expire_time_ms


def ignored_prefixes(table_id: str) -> tuple[bytes, ...]:
    """Only a table with tags can have queues. Elsewhere, keys with their prefix are the application's."""
    return (QUEUE_PREFIX,) if has_tags(table_id) else ()


def join(before: Iterable[Entry], after: Iterable[Entry], live: Iterable[Entry]) -> Iterator[KeyRows]:
    """A merge join of three scans in key order, which reads one row ahead in each."""
    scans = [_labelled(source, scan) for source, scan in enumerate((before, after, live))]
    for key, group in groupby(heapq.merge(*scans), key=lambda row: row.key):
        rows = {row.source: row.entry for row in group}
        yield KeyRows(key, rows.get(0), rows.get(1), rows.get(2))


class _Labelled(NamedTuple):
    """A row, labelled with the table that it comes from."""

    key: bytes
    source: int
    entry: Entry


def _labelled(source: int, scan: Iterable[Entry]) -> Iterator[_Labelled]:
    return (_Labelled(entry.key, source, entry) for entry in scan)


def decide(rows: KeyRows, ignored: tuple[bytes, ...]) -> Revert | Verdict | None:
    """A write, or the reason for none. None if the copies agree."""
    key, before, after, live = rows
    if _has_same_content(before, after, 0):
        return None
    if key.startswith(ignored):
        return Verdict.IGNORED
    if _is_same_write(live, after):
        return Revert(key, before, 0 if after is None else after.version, _lost_creation_time(before, live))
    if before is not None and _is_same_write(live, before):
        has_just_expired = after is None and before.expire_time_ms > 0  # the tables are not read at the same time
        return None if has_just_expired else Verdict.NEVER_CHANGED
    if _has_same_content(live, before, EXPIRY_SLACK_MS):
        return Verdict.ALREADY_REVERTED
    return Verdict.CHANGED_LATER


def check_earlier_copy(revert: Revert, after: Entry | None, before_ms: int) -> Revert | Verdict:
    """Withholds a write that no change since the earlier copy can explain.

    A restore keeps versions and times, and a write to a copy gets a far higher version. So versions decide if both
    copies have the row. Otherwise only `before_ms`, the time of the earlier copy, is left. It is inexact: a backup
    saves each shard some time before it ends, and clocks differ.
    """
    if after is None:
        return revert
    if revert.target is not None:
        return Verdict.COPY_MODIFIED if revert.target.version > after.version else revert
    return Verdict.COPY_MODIFIED if after.update_time_ms < before_ms else revert


def request_for(revert: Revert, now_ms: int) -> Restore | Delete | None:
    """None if the key is absent and should stay so, because its earlier row has expired by now."""
    key, target, if_version, create_time_ms = revert
    if target is None or 0 < target.expire_time_ms <= now_ms:
        return Delete(key, if_version) if if_version else None
    ttl_ms = min(target.expire_time_ms - now_ms, TTL_MS_MAX) if target.expire_time_ms else 0
    return Restore(key, target.value, if_version, target.expire_time_ms, ttl_ms, create_time_ms)


def was_deleted(rows: KeyRows) -> bool:
    """Whether the row was deleted between the copies, or expired early."""
    return rows.before is not None and rows.after is None


def needs_creation_time(rows: KeyRows, ignored: tuple[bytes, ...]) -> bool:
    """Whether the undo would write a row to which a plain put gives another creation time than it had."""
    decision = decide(rows, ignored)
    return isinstance(decision, Revert) and decision.create_time_ms > 0


def _lost_creation_time(before: Entry | None, live: Entry | None) -> int:
    if before is None or (live is not None and live.create_time_ms == before.create_time_ms):
        return 0
    return before.create_time_ms


def _is_same_write(left: Entry | None, right: Entry | None) -> bool:
    """A restore keeps versions. The content is compared too, because another table may have used the same version."""
    if left is None or right is None:
        return left is right
    return left.version == right.version and _has_same_content(left, right, 0)


def _has_same_content(left: Entry | None, right: Entry | None, slack_ms: int) -> bool:
    if left is None or right is None:
        return left is right
    if bool(left.expire_time_ms) != bool(right.expire_time_ms):
        return False
    return left.value == right.value and abs(left.expire_time_ms - right.expire_time_ms) <= slack_ms
