"""Divides the rows of a load into batches, and defines what its journal records. Pure.

A batch is written in rounds. A round is a set of commits that the journal describes completely, so that another process
can retry them under the same request ids.
"""

from __future__ import annotations

import enum
import hashlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Final

from flotta_cluster.hashing import shard_name, table_key_hash
from flotta_cluster.requests.request_limits import EXPIRE_AT_MS_MAX, TTL_MS_MAX

from flotta._core.expiry import NEVER, TABLE_DEFAULT, Expiry
from flotta.bulk.rows import Row
from flotta.models import Entry

LOAD_BATCH_ROWS_MAX: Final = 10_000
FIRST_BATCH_ROWS_MAX: Final = 1_000
"""If the cluster refuses all rows, it takes a commit for each row of this batch to find that out."""
BYTES_MAX: Final = 4 << 20  # a batch ends with the row that reaches this
SAMPLE_KEYS: Final = 32  # of a batch


class OnConflict(enum.Enum):
    """What a load does with a row whose key has a different value in the table."""

    REFUSE = enum.auto()
    SKIP = enum.auto()
    REPLACE = enum.auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class SentBatch:
    """A batch that has been begun."""

    rows: int
    digest: str
    """The digest of the file's rows up to the end of the batch."""
    began_ms: int
    """By this machine's clock. The TTLs of its rows count from then."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Round:
    """The commits for some rows of a batch."""

    batch: SentBatch
    positions: Sequence[int]
    """The positions of the rows in the batch."""
    versions: Sequence[int | None]
    """For each of them, the version that its key must have. 0: it must be absent. None: any."""
    replaces: bool
    commit_rows: int
    request_prefix: str
    sent_ms: int
    sends_times: bool
    """Whether the cluster takes expiry times. Otherwise they are sent as TTLs."""
    table_id: str
    shards: int

    def expiry_of(self, row: Row) -> Expiry:
        if not row.ttl_ms and not row.expire_time_ms:
            return NEVER if row.persist else TABLE_DEFAULT
        if self.sends_times and 0 < row.expire_time_ms <= EXPIRE_AT_MS_MAX:
            return Expiry(at_ms=row.expire_time_ms)
        return Expiry(ttl_ms=min(row.ends_ms(self.batch.began_ms) - self.sent_ms, TTL_MS_MAX))


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadCheckpoint:
    """How far a load has come, and which commits may have been under way."""

    gateways: Sequence[str]
    cluster_id: str
    """Empty if the gateway did not report it."""
    if_absent: bool
    rows: int
    """Rows from the beginning that are done."""
    digest: str
    """A digest of these rows."""
    settled: Sequence[str] = ()
    """The fingerprints of the rows of the next batch that are done. They hold after other rows were corrected."""
    round: Round | None = None
    """The round of the next batch that may have been sent."""
    revisions: Mapping[str, int] = field(default_factory=dict)
    """The revision of each shard just before the last round."""

    def is_written_since(self, entry: Entry) -> bool:
        """Whether the entry is newer than the start of the round. A key's versions keep increasing through splits and
        merges, so the shard that had the key then decides, whichever has it now."""
        assert self.round is not None
        revision = max(self.revisions.values())  # if the round began while some shards had split or merged already
        if len(self.revisions) == self.round.shards:
            index = table_key_hash(self.round.table_id, entry.key) % self.round.shards
            revision = self.revisions.get(shard_name(self.round.table_id, index), revision)
        return entry.version > revision


class RowDigest:
    """Counts rows, and makes a digest by which they are recognised."""

    def __init__(self) -> None:
        self.rows = 0
        self._digest = hashlib.sha256()

    def add(self, rows: Sequence[Row]) -> None:
        self.rows += len(rows)
        self._digest.update(b"".join(_contents(rows)))

    @property
    def digest(self) -> str:
        return self._digest.hexdigest()


def fingerprints(rows: Iterable[Row]) -> list[str]:
    return [hashlib.blake2b(content, digest_size=12).hexdigest() for content in _contents(rows)]


def _contents(rows: Iterable[Row]) -> list[bytes]:
    """Two rows have the same bytes only if they are equal, wherever they are in the file."""
    return [
        b"%d %d %d %d %d %b%b" % (len(key), len(value), ttl_ms, expire_time_ms, persist, key, value)
        for _, key, value, ttl_ms, expire_time_ms, persist, _ in rows
    ]


def batches(rows: Iterable[Row]) -> Iterator[list[Row]]:
    """The rows in batches. A row is not read before its batch is requested."""
    remaining = iter(rows)
    rows_max = min(FIRST_BATCH_ROWS_MAX, LOAD_BATCH_ROWS_MAX)
    while True:
        batch = []
        size = 0
        for row in islice(remaining, rows_max):
            batch.append(row)
            size += len(row.key) + len(row.value)
            if size >= BYTES_MAX:
                break
        if not batch:
            return
        yield batch
        rows_max = LOAD_BATCH_ROWS_MAX


def sample_keys(batch: Sequence[Row], now_ms: int) -> list[bytes]:
    """Keys from all over a loaded batch that the table should still have."""
    lasting = [row.key for row in batch if not 0 < row.expire_time_ms <= now_ms]
    return lasting[:: max(1, len(lasting) // SAMPLE_KEYS)]


def wanted(batch: Sequence[Row], now_ms: int, *, if_absent: bool = False) -> dict[bytes, int]:
    """The position of each key's last row, unless it has expired. With `if_absent` that of the first one that has not,
    as across batches."""
    chosen: dict[bytes, int] = {}
    for position, row in enumerate(batch):
        if 0 < row.expire_time_ms <= now_ms:
            if not if_absent:
                chosen.pop(row.key, None)
        elif not (if_absent and row.key in chosen):
            chosen[row.key] = position
    return chosen
