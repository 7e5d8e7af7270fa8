"""Turns a query into a range of positions. A position is the key parts of a row's fields, then its key. Pure."""

from __future__ import annotations

import sys
from typing import Final, NamedTuple

from flotta_proto.flotta.indexes_pb2 import QueryRequest
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition, IndexField

from flotta_cluster.errors import InvalidArgument
from flotta_cluster.hashing import tag_of
from flotta_cluster.indexes.definitions import TAG, part_for, type_name
from flotta_cluster.indexes.values import NULL, PARTS_BYTES_MAX, decode_part, encode_part, encode_tag
from flotta_cluster.ranges import after_prefix

_INVALID: Final = b"!"  # in place of the parts of a row that cannot be indexed
_AFTER_NULL: Final = b"."
_SURROGATES: Final = range(0xD800, 0xE000)


class IndexRange(NamedTuple):
    start: bytes
    end: bytes  # empty: no bound
    tag: bytes = b""  # if all rows in the range have this one, and so share a shard


def range_of(index: IndexDefinition, query: QueryRequest) -> IndexRange:
    """Raises InvalidArgument for a query that does not fit the index."""
    count = len(query.values)
    has_bound = bool(query.start or query.end or query.prefix)
    if query.invalid:
        if count or has_bound:
            raise InvalidArgument("invalid cannot be combined with values, start, end or prefix")
        return IndexRange(_INVALID, after_prefix(_INVALID))
    if count + has_bound > len(index.fields) or (query.all_fields and count < len(index.fields)):
        paths = ", ".join(field.path for field in index.fields)
        bound = " and a bound for another" if has_bound else ""
        raise InvalidArgument(f"index {index.name} has the fields ({paths}), but got values for {count}{bound}")
    fixed = list(zip(index.fields, query.values, strict=False))
    head = b"".join(_part(field, part, "the value") for field, part in fixed)
    if len(head) > PARTS_BYTES_MAX:
        raise InvalidArgument(f"the values take {len(head)} bytes; the limit is {PARTS_BYTES_MAX}")
    tag = b"".join(_tag(field, part) for field, part in fixed)
    if not has_bound:
        return IndexRange(head or NULL, after_prefix(head), tag)
    field = index.fields[count]
    if query.prefix:
        start = head + _open_string(field, query.prefix)
        return IndexRange(start, after_prefix(start), tag)
    first = _part(field, query.start, "start") if query.start else _AFTER_NULL
    end = head + _part(field, query.end, "end") if query.end else after_prefix(head)
    return IndexRange(head + first, end, tag)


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


def _open_string(field: IndexField, part: bytes) -> bytes:
    """The part without its terminator, which begins the parts of all strings with that prefix."""
    if type_name(field) != "str":
        raise InvalidArgument(f"prefix needs a string field, but {field.path!r} is of type {type_name(field)}")
    if part == NULL:
        raise InvalidArgument("prefix must be a string")
    return part_for(field, part, "prefix")[:-1]


def _part(field: IndexField, part: bytes, role: str) -> bytes:
    return encode_tag(tag) if (tag := _tag(field, part)) else part_for(field, part, role)


def _tag(field: IndexField, part: bytes) -> bytes:
    """A tag is given as text or bytes, alone or within a key. Empty for any other value or field."""
    value = decode_part(TAG, part) if field.path == TAG and len(part) <= 2 * PARTS_BYTES_MAX else None
    return tag_of(value.encode() if isinstance(value, str) else value) if isinstance(value, str | bytes) else b""
