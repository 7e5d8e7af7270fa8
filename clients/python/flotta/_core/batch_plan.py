"""Divides the keys of a bulk write into batches, each of which is one commit on one shard. Pure.

Invariants:
- Each key is in exactly one batch, and keeps its order among the keys of its shard.
- The batches depend only on the keys, their sizes, the limits and the layout. So a resumed write makes the same ones.
"""

from __future__ import annotations

import enum
import hashlib
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple, TypeVar

from flotta_cluster.error_info import ErrorReason
from flotta_cluster.hashing import hashed_parts, key_hash, table_key_hash, table_of
from flotta_proto.flotta.txn_pb2 import CommitResponse, Txn

from flotta.errors import DuplicateError, FlottaError, InvalidArgumentError, PreconditionFailedError

T = TypeVar("T")
Keys = Sequence[bytes]
SizeOf = Callable[[bytes], int]
"""The bytes that a key's compares and steps add to a commit."""

WAVE_BATCHES_MAX: Final = 16
# A wave of several batches shares one timeout, and other clients of its nodes wait behind it.
WAVE_ROWS_MAX: Final = 16_000
WAVE_BYTES_MAX: Final = 16 << 20
_ROW_REASONS: Final = (ErrorReason.EXPIRY_PASSED, ErrorReason.TRANSACTION_TOO_LARGE)


class BatchLimits(NamedTuple):
    """The size of a batch. A larger row goes alone. The shard's other writes wait behind a batch."""

    rows: int = 1_000
    size: int = 1 << 20


class Layout(NamedTuple):
    """How a table places its keys. The default stands for a layout that is not known yet."""

    table_id: str = ""
    shards: int = 1

    def is_one_shard(self, keys: Keys) -> bool:
        if self.shards == 1:
            return True
        shards = (table_key_hash(self.table_id, key) % self.shards for key in keys)
        first = next(shards, 0)
        return all(shard == first for shard in shards)

    def by_shard(self, keys: Keys) -> list[Keys]:
        shards = self.shards
        if shards == 1:
            return [keys] if keys else []
        groups: list[list[bytes]] = [[] for _ in range(shards)]
        for key, hashed in zip(keys, hashed_parts(self.table_id, keys), strict=True):
            groups[key_hash(hashed) % shards].append(key)
        return [group for group in groups if group]


def layout_in(response: CommitResponse) -> Layout | None:
    """While shards split or merge, their responses differ. The greatest number of shards then suits all of them."""
    if not response.shard_count or not response.status.shard_id:
        return None
    return Layout(table_of(response.status.shard_id), response.shard_count)


class Resume(NamedTuple):
    """A journal's record of a write, with which another process can retry the same commits under the same ids."""

    prefix: str  # of the request ids. A shard refuses `flotta:<ms>:<token>` once it may have forgotten them
    layout: Layout

    def request_id(self, txn: Txn) -> str:
        return f"{self.prefix}:{hashlib.blake2b(txn.SerializeToString(), digest_size=12).hexdigest()}"


class Batch(NamedTuple):
    """The keys of one commit."""

    keys: Keys
    size: int
    request_id: str = ""  # empty: a new one


class Result(enum.Enum):
    """How a batch has ended. Only COMMITTED has changed anything."""

    COMMITTED = enum.auto()
    CONFLICT = enum.auto()  # a compare did not hold
    REFUSED = enum.auto()  # for the sake of its rows or its size, or for the time in a journal's id
    MISPLACED = enum.auto()  # its keys are in several shards; a caller sees this only with `Resume`


class Outcome(NamedTuple):
    """The end of a batch. REFUSED and MISPLACED have an error."""

    result: Result
    keys: Keys
    response: CommitResponse
    error: FlottaError | None = None


def concerns_rows(error: FlottaError, row_count: int) -> bool:
    """Whether a commit of other rows, or of fewer, may succeed. Release 0.10.0 gives no reasons: there, only a failed
    precondition of a single row is known to concern the table."""
    if isinstance(error, InvalidArgumentError | DuplicateError):
        return True
    if not isinstance(error, PreconditionFailedError):
        return False
    return error.reason in _ROW_REASONS if error.reason else row_count > 1


def halves(rows: Sequence[T]) -> list[Sequence[T]]:
    middle = len(rows) // 2
    return [half for half in (rows[:middle], rows[middle:]) if half]


class BatchQueue:
    """The batches that are still to be sent. The parts of a batch go first, so that a refusal of all rows ends a write
    early."""

    def __init__(self, keys: Keys, size_of: SizeOf, limits: BatchLimits, layout: Layout) -> None:
        self._size_of = size_of
        self._limits = limits
        self._unsent = self._plan(keys, layout)[::-1]  # both lists are stacks
        self._parts: list[Batch] = []
        self._layout = layout

    def __bool__(self) -> bool:
        return bool(self._unsent or self._parts)

    def take_wave(self, batches_max: int = WAVE_BATCHES_MAX) -> list[Batch]:
        """The batches to send together."""
        wave: list[Batch] = []
        rows = 0
        size = 0
        while self and len(wave) < batches_max:
            stack = self._parts or self._unsent
            rows += len(stack[-1].keys)
            size += stack[-1].size
            if wave and (rows > WAVE_ROWS_MAX or size > WAVE_BYTES_MAX):
                break
            wave.append(stack.pop())
        return wave

    def bisect(self, keys: Keys) -> None:
        self._parts += [Batch(half, sum(map(self._size_of, half))) for half in reversed(halves(keys))]

    def regroup(self, keys: Keys, layout: Layout, request_id: str) -> None:
        """Divide a misplaced batch, and those not yet sent, by the present layout.

        The parts keep the batch's id. A delayed attempt of the batch could still arrive after a merge. It has the same
        first key as one part, so that key's shard refuses whichever of the two comes second.
        """
        self._parts += [part._replace(request_id=request_id) for part in reversed(self._plan(keys, layout))]
        if layout.table_id != self._layout.table_id or layout.shards > self._layout.shards:
            self._layout = layout
            self._unsent = self._plan([key for batch in reversed(self._unsent) for key in batch.keys], layout)[::-1]

    def _plan(self, keys: Keys, layout: Layout) -> list[Batch]:
        """The shards take turns, so that a wave spreads over them."""
        numbered = [turn for group in layout.by_shard(keys) for turn in enumerate(self._within_limits(group))]
        return [batch for _, batch in sorted(numbered, key=lambda turn: turn[0])]

    def _within_limits(self, keys: Keys) -> Iterator[Batch]:
        limits = self._limits
        for start in range(0, len(keys), limits.rows):
            yield from self._within_bytes(keys[start : start + limits.rows])

    def _within_bytes(self, keys: Keys) -> Iterator[Batch]:
        size = sum(map(self._size_of, keys))
        if size <= self._limits.size or len(keys) == 1:
            yield Batch(keys, size)
            return
        for half in halves(keys):
            yield from self._within_bytes(half)
