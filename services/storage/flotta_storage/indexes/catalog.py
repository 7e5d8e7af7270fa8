"""The catalog: a replicated row with the shard's secondary indexes and the progress of their builds. Pure.

An *entry* is an empty row whose key is the index's prefix and a position (`native/src/kv/index`). Invariants:
- Each stored row has one entry in each index, even if it is expired or foreign. While an index is FILLING, rows from
  its cursor on may lack theirs.
- Each row that an open part will write has a *pending entry*: its entry under `PENDING_ENTRY_PREFIX`.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable, Sequence
from functools import lru_cache
from typing import Any, Final, NamedTuple

from flotta_native import IndexEncoder
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition
from flotta_replica.api import View
from flotta_replica.codec import decode_value, encode_value

from flotta_storage.core import keys

FORMAT: Final = 1
POSITION_AT: Final = len(keys.ENTRY_PREFIX) + 8
INVALID: Final = b"!"  # begins the positions of rows that cannot be indexed
FIRST_VALID: Final = b"-"
POSITIONS_END: Final = b"\xff"

Rows = Sequence[tuple[bytes, bytes | None]]


def entry_prefix(index_id: int) -> bytes:
    return keys.ENTRY_PREFIX + index_id.to_bytes(8, "big")


class IndexPhase(enum.IntEnum):
    """As in `IndexReport`."""

    FILLING = 0
    VERIFYING = 1
    DUPLICATES = 2
    READY = 3


class IndexSpec(NamedTuple):
    """The part of a definition that never changes."""

    id: int
    name: str
    unique: bool
    fields: tuple[tuple[str, int, bytes], ...]  # path, type, default part

    @classmethod
    def of(cls, definition: IndexDefinition) -> IndexSpec:
        fields = tuple((field.path, field.type, field.default_part) for field in definition.fields)
        return cls(definition.id, definition.name, definition.unique, fields)

    @property
    def bounds(self) -> tuple[bytes, bytes]:
        return entry_prefix(self.id), entry_prefix(self.id) + POSITIONS_END

    def entries(self, rows: Rows) -> list[bytes]:
        """The entries of those rows that exist."""
        return encoder_of(self).entries(rows)

    def key_of(self, entry: bytes) -> bytes:
        if entry.startswith(INVALID, POSITION_AT):
            return entry[POSITION_AT + len(INVALID) :]
        return entry[POSITION_AT:].split(b"#", len(self.fields))[-1]

    def value_of(self, entry: bytes) -> bytes:
        """The entry without its key: the prefix of all entries with the same field values."""
        return entry[: len(entry) - len(self.key_of(entry))]


@lru_cache(maxsize=4096)
def encoder_of(spec: IndexSpec) -> IndexEncoder:
    """ValueError for a definition that this release cannot index."""
    return IndexEncoder(entry_prefix(spec.id), spec.fields, spec.unique)


class ShardIndex(NamedTuple):
    spec: IndexSpec
    phase: IndexPhase = IndexPhase.FILLING
    rows: int = 0  # that the backfill has read
    cursor: bytes = b""  # the next row to index, or the next entry to verify
    checked_since: int = 0  # parts up to this revision were not checked against the complete index
    holder: bytes = b""  # the entry before the cursor that may share its value with later ones
    duplicates: tuple[tuple[bytes, bytes], ...] = ()  # pairs of entries

    def filled(self, revision: int) -> ShardIndex:
        """The index with all its entries, and nothing verified yet."""
        phase = IndexPhase.VERIFYING if self.spec.unique else IndexPhase.READY
        return ShardIndex(self.spec, phase, self.rows, checked_since=revision)


class IndexCatalog:
    """Immutable. `map_version`: of the shard map that the definitions are from."""

    def __init__(self, map_version: int = 0, indexes: Iterable[ShardIndex] = ()) -> None:
        self.map_version = map_version
        self.indexes = tuple(indexes)
        self.specs = tuple(index.spec for index in self.indexes)
        self.unique = tuple(spec for spec in self.specs if spec.unique)
        self.by_id = {index.spec.id: index for index in self.indexes}

    def encode(self, changed: Iterable[ShardIndex] = ()) -> bytes:
        """The stored row, with these indexes replaced."""
        indexes = self.by_id | {index.spec.id: index for index in changed}
        return encode_value([FORMAT, self.map_version, list(indexes.values())])

    def entries(self, rows: Rows) -> list[bytes]:
        return [entry for spec in self.specs for entry in spec.entries(rows)]

    def row_key_of(self, entry: bytes) -> bytes | None:
        """None if the entry belongs to none of these indexes."""
        index = self.by_id.get(int.from_bytes(entry[len(keys.ENTRY_PREFIX) : POSITION_AT], "big"))
        return None if index is None else keys.data_key(index.spec.key_of(entry))

    def row_for_children(self) -> bytes:
        """Children derive all their entries. Nodes make them at different times, so they inherit no progress."""
        return self.encode(ShardIndex(spec).filled(0) for spec in self.specs)


@lru_cache(maxsize=4096)
def decode_catalog(row: bytes | None) -> IndexCatalog:
    if row is None:
        return IndexCatalog()
    row_format, map_version, indexes = _tuples(decode_value(row))
    if row_format != FORMAT:
        raise ValueError(f"an index catalog has format {row_format}, this build reads {FORMAT}")
    decoded = (ShardIndex(IndexSpec(*spec), IndexPhase(phase), *progress) for spec, phase, *progress in indexes)
    return IndexCatalog(map_version, decoded)


def read_catalog(view: View) -> IndexCatalog:
    return decode_catalog(view.get(keys.INDEXES_KEY))


def _tuples(value: Any) -> Any:
    return tuple(map(_tuples, value)) if isinstance(value, list) else value
