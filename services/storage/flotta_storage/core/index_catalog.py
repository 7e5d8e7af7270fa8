"""The catalog: a replicated row with the shard's secondary indexes and the progress of their builds. Pure.

An *entry* is an empty row whose key is the index's prefix and a position (`native/src/kv/index`). Invariants:
- Each stored row has its entries in each index, even if it is expired or foreign: one with the first extraction, and
  any number with the second. While an index is FILLING, rows from its cursor on may lack theirs.
- Each row that an open part will write has *pending entries*: its entries under `PENDING_ENTRY_PREFIX`.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Callable, Iterable, Sequence
from functools import cache, lru_cache
from typing import Any, Final, NamedTuple, cast

from flotta_cluster.indexes.definitions import FIRST_EXTRACTION, SECOND_EXTRACTION, is_strict
from flotta_native import IndexEncoder
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition
from flotta_replica.api import View
from flotta_replica.codec import decode_value, encode_value

from flotta_storage.core import keys

FIRST_FORMAT: Final = 1
SECOND_FORMAT: Final = 2  # while an index has the second extraction
POSITION_AT: Final = len(keys.ENTRY_PREFIX) + 8
INVALID: Final = b"!"  # begins the positions of rows that cannot be indexed
FIRST_VALID: Final = b"-"
POSITIONS_END: Final = b"\xff"

Rows = Sequence[tuple[bytes, bytes | None]]


def entry_prefix(index_id: int) -> bytes:
    return keys.ENTRY_PREFIX + index_id.to_bytes(8, "big")


def entry_bounds(index_id: int, start: bytes, end: bytes) -> tuple[bytes, bytes]:
    prefix = entry_prefix(index_id)
    return prefix + (start or FIRST_VALID), prefix + (end or POSITIONS_END)


class IndexPhase(enum.IntEnum):
    """How far a shard has built an index. The values are those of `IndexReport`."""

    FILLING = 0
    VERIFYING = 1
    DUPLICATES = 2  # or invalid rows, in a strict index
    READY = 3


class SecondRules(NamedTuple):
    """The options of an index with the second extraction."""

    is_strict: bool = False
    list_at: int | None = None  # the place of the list field
    skips_queues: bool = False  # the table has tags, so its keys `!q{…` belong to queues


class IndexSpec(NamedTuple):
    """An index's definition. It never changes, except that it may become strict."""

    id: int
    name: str
    unique: bool
    fields: tuple[tuple[str, int, bytes], ...]  # path, type, default part
    rules: SecondRules | None = None  # None: the first extraction

    @classmethod
    def of(cls, definition: IndexDefinition, *, has_tags: bool = False) -> IndexSpec:
        """ValueError for an extraction that this release lacks."""
        fields = tuple((field.path, field.type, field.default_part) for field in definition.fields)
        spec = cls(definition.id, definition.name, definition.unique, fields)
        if definition.extraction == FIRST_EXTRACTION:
            return spec
        if definition.extraction != SECOND_EXTRACTION:
            raise ValueError(f"index {definition.name} is from a newer release")
        list_at = next((place for place, field in enumerate(definition.fields) if field.is_list), None)
        return spec._replace(rules=SecondRules(is_strict(definition), list_at, has_tags))

    @property
    def is_strict(self) -> bool:
        """Whether invalid rows violate the index. A unique one with the first extraction refuses only new ones."""
        return self.rules is not None and self.rules.is_strict

    @property
    def checks_writes(self) -> bool:
        return self.unique or self.is_strict

    @property
    def has_list(self) -> bool:
        return self.rules is not None and self.rules.list_at is not None

    @property
    def bounds(self) -> tuple[bytes, bytes]:
        return entry_prefix(self.id), entry_prefix(self.id) + POSITIONS_END

    def tightens(self, other: IndexSpec) -> bool:
        """Whether this is `other` made strict. Both have the same entries."""
        if other.rules is None or other.is_strict:
            return False
        return self == other._replace(rules=other.rules._replace(is_strict=True))

    def entries(self, rows: Rows) -> list[bytes]:
        """The entries of those rows that exist."""
        return encoder_of(self).entries(rows)

    def key_of(self, entry: bytes) -> bytes:
        return entry[len(self.value_of(entry)) :]

    def value_of(self, entry: bytes) -> bytes:
        """The entry without its key: the prefix of all entries with the same field values."""
        return _value_matcher(len(self.fields))(entry)[0]

    def values_of(self, entries: Iterable[bytes]) -> list[bytes]:
        return [match[0] for match in map(_value_matcher(len(self.fields)), entries)]


@cache
def _value_matcher(field_count: int) -> Callable[[bytes], re.Match[bytes]]:
    """Matches the index's prefix, and then either `INVALID` or the parts of the fields. So it matches any bytes."""
    pattern = rb".{0,%d}(?:%b|(?:[^#]*#){0,%d})" % (POSITION_AT, re.escape(INVALID), field_count)
    return cast("Callable[[bytes], re.Match[bytes]]", re.compile(pattern, re.DOTALL).match)


@lru_cache(maxsize=4096)
def encoder_of(spec: IndexSpec) -> IndexEncoder:
    """ValueError for a definition that this release cannot index."""
    prefix = entry_prefix(spec.id)
    if spec.rules is None:
        return IndexEncoder(prefix, spec.fields, spec.unique)
    return IndexEncoder.second(prefix, spec.fields, spec.unique, spec.rules.list_at, spec.rules.skips_queues)


class ShardIndex(NamedTuple):
    """One index of a shard, and the progress of its build."""

    spec: IndexSpec
    phase: IndexPhase = IndexPhase.FILLING
    rows: int = 0  # that the backfill has read
    cursor: bytes = b""  # the next row to index, or the next entry to verify
    checked_since: int = 0  # parts up to this revision were not checked against the complete index
    holder: bytes = b""  # the entry before the cursor that may share its value with later ones
    violations: tuple[tuple[bytes, ...], ...] = ()  # each is two entries with one value, or the entry of an invalid row

    def filled(self, revision: int) -> ShardIndex:
        """The index with all its entries, and nothing verified yet."""
        phase = IndexPhase.VERIFYING if self.spec.checks_writes else IndexPhase.READY
        return ShardIndex(self.spec, phase, self.rows, checked_since=revision)


class IndexCatalog:
    """A shard's secondary indexes. Immutable. `map_version`: of the shard map that the definitions are from."""

    def __init__(self, map_version: int = 0, indexes: Iterable[ShardIndex] = ()) -> None:
        self.map_version = map_version
        self.indexes = tuple(indexes)
        self.specs = tuple(index.spec for index in self.indexes)
        self.unique = tuple(spec for spec in self.specs if spec.unique)
        self.strict = tuple(spec for spec in self.specs if spec.is_strict)
        self.checking = tuple(spec for spec in self.specs if spec.checks_writes)
        self.by_id = {index.spec.id: index for index in self.indexes}

    def encode(self, changed: Iterable[ShardIndex] = ()) -> bytes:
        """The stored row, with these indexes replaced."""
        indexes = self.by_id | {index.spec.id: index for index in changed}
        stored = [[_stored_spec(spec), *progress] for spec, *progress in indexes.values()]
        row_format = SECOND_FORMAT if has_second_extraction(self.specs) else FIRST_FORMAT
        return encode_value([row_format, self.map_version, stored])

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
    if row_format not in (FIRST_FORMAT, SECOND_FORMAT):
        raise ValueError(f"an index catalog has format {row_format}, this build reads up to {SECOND_FORMAT}")
    decoded = (ShardIndex(_decoded_spec(spec), IndexPhase(phase), *progress) for spec, phase, *progress in indexes)
    return IndexCatalog(map_version, decoded)


def read_catalog(view: View) -> IndexCatalog:
    return decode_catalog(view.get(keys.INDEXES_KEY))


def has_second_extraction(specs: Iterable[IndexSpec]) -> bool:
    return any(spec.rules is not None for spec in specs)


def _stored_spec(spec: IndexSpec) -> Sequence[Any]:
    """Without absent rules, so that every release writes the same row for the first extraction."""
    return spec[:-1] if spec.rules is None else spec


def _decoded_spec(stored: Sequence[Any]) -> IndexSpec:
    spec = IndexSpec(*stored)
    return spec if spec.rules is None else spec._replace(rules=SecondRules(*spec.rules))


def _tuples(value: Any) -> Any:
    return tuple(map(_tuples, value)) if isinstance(value, list) else value
