"""Decides which rows are sent in which batches under which request ids, and which rows of an interrupted batch are
still to be written.

Invariants: a batch has one write for each key, from the row that `wanted` chooses. Until the cluster may have
forgotten the first ids of a batch, a retried row has the same id and the same content.
"""

from __future__ import annotations

import enum
import hashlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from flotta_cluster.requests.request_limits import TTL_MS_MAX

from flotta._core.arguments import as_ttl
from flotta.bulk.rows import Row
from flotta.models import Duration, Entry, Put

LOAD_BATCH_ROWS_MAX = 1_000
BYTES_MAX = 4 << 20  # of a batch with several rows
SAME_EXPIRY_MS = 60_000  # a write sends a TTL, so its delay moves the expiry time


class OnConflict(enum.Enum):
    """What a load does with a row whose key has a different value in the table."""

    REFUSE = enum.auto()
    SKIP = enum.auto()
    REPLACE = enum.auto()


@dataclass(frozen=True, slots=True)
class LoadCheckpoint:
    """How far a load has come, and which batch may have been under way."""

    load: str
    """The id of this load, a part of each request id."""
    gateways: tuple[str, ...]
    rows: int
    """Rows from the beginning that are done."""
    digest: str
    """A digest of these rows."""
    batch_rows: int = 0
    """The size of the batch after them, which may have been sent; 0: there is none."""
    sent_ms: int = 0
    """When that batch was sent first, by this machine's clock."""
    revisions: Mapping[str, int] = field(default_factory=dict)
    """The revision of each shard just before."""
    if_absent: bool = False
    """Whether the load leaves existing keys as they are."""
    written: Mapping[str, str] = field(default_factory=dict)
    """The rows of the next batch that were written before the cluster refused another row of it. They are not sent
    again. Maps the fingerprint of a key to that of its row's content."""


class RowDigest:
    """Counts rows, and makes a digest by which they are recognised."""

    def __init__(self) -> None:
        self.rows = 0
        self._digest = hashlib.blake2b(digest_size=16)

    def add(self, row: Row) -> None:
        self.rows += 1
        self._digest.update(content(row))

    @property
    def digest(self) -> str:
        return self._digest.hexdigest()


def content(row: Row) -> bytes:
    """The content of a row in bytes. Two rows have the same bytes only if they are equal, apart from `persist`:
    the journals of 0.10.0 have digests without it."""
    numbers = f"{len(row.key)} {len(row.value)} {row.ttl_ms} {row.expire_time_ms} "
    return numbers.encode("ascii") + row.key + row.value


def fingerprint(data: bytes) -> str:
    return hashlib.blake2b(data, digest_size=12).hexdigest()


def is_written(row: Row, reached: LoadCheckpoint) -> bool:
    """Whether an earlier attempt at the batch has stored exactly this row."""
    if not reached.written:
        return False
    return reached.written.get(fingerprint(row.key)) == fingerprint(content(row))


def after_refusal(reached: LoadCheckpoint, written: Iterable[Row], load: str) -> LoadCheckpoint:
    """The checkpoint after every row of a batch was either written or refused. The cluster remembers a refusal under
    its request id, so the next attempt is a new batch, under the new id `load`."""
    fingerprints = {fingerprint(row.key): fingerprint(content(row)) for row in written}
    return replace(reached, load=load, batch_rows=0, sent_ms=0, written={**reached.written, **fingerprints})


def batches(rows: Iterable[Row], first_rows: int = 0) -> Iterator[list[Row]]:
    """The rows in batches. `first_rows` is the size of the first batch if it was sent before."""
    made: list[Row] = []
    size = 0
    most = first_rows or LOAD_BATCH_ROWS_MAX
    for row in rows:
        adds = len(row.key) + len(row.value)
        if made and (len(made) >= most or (size + adds > BYTES_MAX and not first_rows)):
            yield made
            made = []
            size = 0
            most = LOAD_BATCH_ROWS_MAX
            first_rows = 0
        made.append(row)
        size += adds
    if made:
        yield made


def wanted(batch: Sequence[Row], now_ms: int, *, if_absent: bool = False) -> list[Row]:
    """The last row of each key, unless it has expired. With `if_absent` the first that has not, as across batches."""
    chosen: dict[bytes, Row] = {}
    for row in batch:
        has_expired = 0 < row.ends_ms(now_ms) <= now_ms
        if has_expired and not if_absent:
            chosen.pop(row.key, None)
        elif not has_expired and not (if_absent and row.key in chosen):
            chosen[row.key] = row
    return list(chosen.values())


def put_of(row: Row, reached: LoadCheckpoint, on_conflict: OnConflict) -> Put:
    """The write for a row, as it is sent first, and again while the cluster remembers its request id."""
    request_id = f"load:{reached.load}:{reached.rows}:{fingerprint(content(row))}"
    if on_conflict is OnConflict.REFUSE:  # a load may be resumed with --replace, which makes this another write
        request_id += ":new"
    if_version = None if on_conflict is OnConflict.REPLACE else 0
    ttl_ms = _ttl_ms(row, reached.sent_ms, reached.sent_ms)
    return Put(row.key, row.value, ttl_ms, if_version=if_version, request_id=request_id, persist=row.persist)


def late_put_of(
    row: Row, entry: Entry | None, reached: LoadCheckpoint, now_ms: int, on_conflict: OnConflict
) -> Put | None:
    """The write for a row whose request id the cluster may have forgotten. `entry` is what is under the key now.

    None: there is nothing to write, because the key was written since the batch began, or the row has expired. A key
    that was deleted since then is written again. If the number of shards has changed since then, a row may also
    replace a newer value. `if_version` makes the write exactly-once: any other write before it changes the version.
    """
    if 0 < row.ends_ms(reached.sent_ms) <= now_ms:
        return None
    if entry is not None and entry.version > reached.revisions.get(entry.shard_id, entry.version):
        return None
    first = put_of(row, reached, on_conflict)
    return Put(
        row.key,
        row.value,
        _ttl_ms(row, reached.sent_ms, now_ms),
        if_version=0 if entry is None or on_conflict is not OnConflict.REPLACE else entry.version,
        request_id=f"{first.request_id}:{now_ms}",
        persist=row.persist,
    )


def extension_of(row: Row, entry: Entry, sent_ms: int, now_ms: int) -> Put | None:
    """The write that lets an entry with the row's value live as long as the row. None: it does already."""
    ends_ms = row.ends_ms(sent_ms)
    if not entry.expire_time_ms or 0 < ends_ms <= max(entry.expire_time_ms, now_ms):
        return None
    return Put(row.key, row.value, _ttl_ms(row, sent_ms, now_ms), if_version=entry.version, persist=row.persist)


def outlives(entry: Entry, row: Row, sent_ms: int) -> bool:
    """Whether the entry expires clearly later than the row would."""
    ends_ms = row.ends_ms(sent_ms)
    return bool(ends_ms) and (not entry.expire_time_ms or entry.expire_time_ms > ends_ms + SAME_EXPIRY_MS)


def _ttl_ms(row: Row, sent_ms: int, now_ms: int) -> Duration | None:
    ends_ms = row.ends_ms(sent_ms)
    return as_ttl(min(ends_ms - now_ms, TTL_MS_MAX)) if ends_ms else None
