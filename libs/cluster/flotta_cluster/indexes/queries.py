"""Turns a query into ranges of positions. A position is the key parts of a row's fields, then its key. Pure.

A query with `any_of` has a range for each *head*: a combination of values for its fixed fields. The rest of a position
is its *tail*. The ranges are merged by tail, and equal tails are one row that matches with several items of a list.
"""

from __future__ import annotations

import itertools
import math
import re
import sys
from collections.abc import Mapping, Sequence
from datetime import date
from functools import cache
from typing import Final, NamedTuple
from uuid import UUID

from flotta_proto.flotta.indexes_pb2 import QueryRequest
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition, IndexField

from flotta_cluster.errors import InvalidArgument
from flotta_cluster.hashing import tag_of
from flotta_cluster.indexes.definitions import TAG, part_for, type_name
from flotta_cluster.indexes.values import DIGITS_MAX, INDEXED_BYTES_MAX, NULL, decode_part, encode_part, encode_tag
from flotta_cluster.ranges import after_prefix

ANY_OF_MAX: Final = 1_000  # values in a query, or their combinations
_INVALID: Final = b"!"  # in place of the parts of a row that cannot be indexed
_AFTER_NULL: Final = b"."
_SURROGATES: Final = range(0xD800, 0xE000)
_NATURALS: Final = b"|".join(b"%c[1-9][0-9]{%d}" % (ord("a") + more, more) for more in range(DIGITS_MAX))
_COMMON_PARTS: Final = {
    IndexField.STR: rb"s:[&-z]{0,256}#",
    IndexField.INT: rb"i:(?:%b)#" % _NATURALS,
    IndexField.UUID: rb"u:[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}#",
}
"""Parts that `part_for` would return unchanged. Decoding hundreds of them takes longer than reading a page."""


class IndexRange(NamedTuple):
    """A range of positions in an index, and its tag."""

    start: bytes
    end: bytes  # empty: no bound
    tag: bytes = b""  # if all rows in the range have this one, and so share a shard


class QueryRanges(NamedTuple):
    """The ranges of an index that a query reads: the positions that begin with one of the heads, and have a tail in
    [start, end). Without `any_of`, the only head is empty, so tails are whole positions."""

    heads: Mapping[bytes, bytes]  # in order, each with its tag as in `IndexRange`
    start: bytes
    end: bytes  # empty: no bound

    def ranges(self) -> list[IndexRange]:
        """Disjoint, and in order."""
        return [
            IndexRange(head + self.start, head + self.end if self.end else after_prefix(head), tag)
            for head, tag in self.heads.items()
        ]

    def tail_of(self, position: bytes) -> bytes | None:
        """The sort key of a position in the query's result. None: it is in none of the ranges."""
        fixed_fields = next(iter(self.heads), b"").count(b"#")
        tail = position.split(b"#", fixed_fields)[-1]
        if position.removesuffix(tail) not in self.heads:
            return None
        is_within = self.start <= tail and (not self.end or tail < self.end)
        return tail if is_within else None


def ranges_of(index: IndexDefinition, query: QueryRequest) -> QueryRanges:
    """Raises InvalidArgument for a query that does not fit the index."""
    count = len(query.values)
    has_bound = bool(query.start or query.end or query.prefix)
    if query.invalid:
        if count or has_bound or query.any_of:
            raise InvalidArgument("invalid cannot be combined with values, start, end or prefix")
        return QueryRanges({b"": b""}, _INVALID, after_prefix(_INVALID))
    if count + has_bound > len(index.fields) or (query.all_fields and count < len(index.fields)):
        paths = ", ".join(field.path for field in index.fields)
        bound = " and a bound for another" if has_bound else ""
        raise InvalidArgument(f"index {index.name} has the fields ({paths}), but got values for {count}{bound}")
    head = _common_head(index, query)
    if head and not has_bound:
        return QueryRanges({b"": b""}, head, after_prefix(head))
    heads = {head: b""} if head else _heads(index, query)
    start, end = _tail_bounds(index.fields[count], query) if has_bound else (b"", b"")
    merged = QueryRanges(heads, start, end)
    if query.any_of:
        return merged
    (only,) = merged.ranges()
    return QueryRanges({b"": only.tag}, only.start or NULL, only.end)


def set_range(query: QueryRequest, index: IndexDefinition, definition: bytes) -> QueryRanges:
    """Like `ranges_of`, and also sets the query's `range`. `definition` is the serialised index."""
    query.ClearField("range")
    ranges = ranges_of(index, query)
    heads, start, end = ranges
    target = query.range
    target.index_definition = definition
    target.start = start if heads else NULL  # an `any_of` without values matches nothing
    target.end = end if heads else NULL
    if query.any_of:
        target.heads.extend(heads)
    if all(heads.values()):
        target.tags.extend(sorted(set(heads.values())))
    return ranges


def range_of(index: IndexDefinition, query: QueryRequest) -> IndexRange:
    """Like `ranges_of`, for a query without `any_of`."""
    (only,) = ranges_of(index, query).ranges()
    return only


def check_any_of(query: QueryRequest) -> None:
    """Raises InvalidArgument for an `any_of` that fits no index."""
    places = [any_of.field for any_of in query.any_of]
    if len(set(places)) < len(places) or any(place >= len(query.values) or query.values[place] for place in places):
        raise InvalidArgument("each field in any_of must be another place in values, which is empty there")
    count = math.prod(len(any_of.values) or 1 for any_of in query.any_of)
    if count > ANY_OF_MAX:
        counted = "values" if len(places) == 1 else "combinations of values"
        raise InvalidArgument(f"AnyOf has {count} {counted}; the limit is {ANY_OF_MAX}")


def set_prefix(query: QueryRequest, prefix: str) -> None:
    """Also sets the same range as `start` and `end`, for older gateways."""
    query.prefix = encode_part("prefix", prefix)
    query.start = query.prefix
    stem = prefix.rstrip(chr(sys.maxunicode))
    if not stem:
        return
    following = ord(stem[-1]) + 1
    if following in _SURROGATES:
        following = _SURROGATES.stop
    query.end = encode_part("prefix", stem[:-1] + chr(following))


def _common_head(index: IndexDefinition, query: QueryRequest) -> bytes:
    """The only head of a query whose values are all `_COMMON_PARTS`. Empty for any other query."""
    parts = query.values[:]
    if not all(map(_is_common, index.fields, parts)):
        return b""
    head = b"".join(parts)
    return b"" if query.any_of or len(head) > INDEXED_BYTES_MAX else head


def _is_common(field: IndexField, part: bytes) -> bool:
    pattern = _common_pattern(field.type)
    return pattern is not None and field.path != TAG and pattern.fullmatch(part) is not None


@cache
def _common_pattern(field_type: IndexField.Type.ValueType) -> re.Pattern[bytes] | None:
    return re.compile(_COMMON_PARTS[field_type]) if field_type in _COMMON_PARTS else None


def _heads(index: IndexDefinition, query: QueryRequest) -> dict[bytes, bytes]:
    check_any_of(query)
    given: list[Sequence[bytes]] = [[part] for part in query.values]
    for any_of in query.any_of:
        given[any_of.field] = any_of.values[:]
    heads = {b"": b""}
    for field, parts in zip(index.fields, given, strict=False):
        tags = _stored_parts(field, parts)
        heads = {head + part: heads[head] or tags[part] for head, part in itertools.product(heads, sorted(tags))}
    longest = max(map(len, heads), default=0)
    if longest > INDEXED_BYTES_MAX:
        raise InvalidArgument(f"the values take {longest} bytes; the limit is {INDEXED_BYTES_MAX}")
    return heads


def _stored_parts(field: IndexField, parts: Sequence[bytes]) -> dict[bytes, bytes]:
    """The parts as the field stores them, each with its tag."""
    common: dict[bytes, bytes] = {}
    pattern = _common_pattern(field.type)
    if pattern is not None and field.path != TAG:
        common = dict.fromkeys(filter(pattern.fullmatch, parts), b"")
    return common | {_part(field, part, "the value"): _tag(field, part) for part in parts if part not in common}


def _tail_bounds(field: IndexField, query: QueryRequest) -> tuple[bytes, bytes]:
    """The bounds of the key part of `field`, the first field that the query does not fix."""
    if query.prefix:
        start = _open_string(field, query.prefix)
        return start, after_prefix(start)
    start = _part(field, query.start, "start") if query.start else _AFTER_NULL
    end = _part(field, query.end, "end") if query.end else b""
    return start, end


def _open_string(field: IndexField, part: bytes) -> bytes:
    """The part without its terminator, which begins the parts of all strings with that prefix."""
    if type_name(field) != "str":
        raise InvalidArgument(f"prefix needs a string field, but {field.path!r} is of type {type_name(field)}")
    if part == NULL:
        raise InvalidArgument("prefix must be a string")
    return part_for(field, part, "prefix")[:-1]


def _part(field: IndexField, part: bytes, role: str) -> bytes:
    if _is_common(field, part):
        return part
    return encode_tag(tag) if (tag := _tag(field, part)) else part_for(field, part, role)


def _tag(field: IndexField, part: bytes) -> bytes:
    return tag_in(part) if field.path == TAG else b""


def tag_in(part: bytes) -> bytes:
    """The tag that a query's value for `$tag` selects; empty if it is no tag.

    Text and bytes are the tag itself, or a key that has it. Any other type that `flotta.key` accepts selects the tag
    that it makes, which is the value's part.
    """
    value = decode_part(TAG, part) if len(part) <= 2 * INDEXED_BYTES_MAX else None
    if isinstance(value, str):
        return tag_of(value.encode())
    if isinstance(value, bytes):
        return tag_of(value)
    return part if type(value) is int or isinstance(value, UUID | date) else b""
