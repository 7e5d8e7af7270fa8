"""Turns a query into a range of positions. A position is the key parts of a row's fields, then its key. Pure."""

from __future__ import annotations

from typing import Final, NamedTuple

from flotta_proto.flotta.indexes_pb2 import QueryRequest
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition, IndexField

from flotta_cluster.errors import InvalidArgument
from flotta_cluster.hashing import tag_of
from flotta_cluster.indexes.definitions import TAG, part_for
from flotta_cluster.indexes.values import NULL, PARTS_BYTES_MAX, decode_part, encode_tag
from flotta_cluster.ranges import after_prefix

_INVALID: Final = b"!"  # in place of the parts of a row that cannot be indexed
_AFTER_NULL: Final = b"."


class IndexRange(NamedTuple):
    start: bytes
    end: bytes  # empty: no bound
    tag: bytes = b""  # if all rows in the range have this one, and so share a shard


def range_of(index: IndexDefinition, query: QueryRequest) -> IndexRange:
    """Raises InvalidArgument for a query that does not fit the index."""
    fields, count, has_bound = index.fields, len(query.values), bool(query.start or query.end)
    if query.invalid:
        if count or has_bound:
            raise InvalidArgument("invalid cannot be combined with values, start or end")
        return IndexRange(_INVALID, after_prefix(_INVALID))
    if count + has_bound > len(fields) or (query.all_fields and count < len(fields)):
        paths, bound = ", ".join(field.path for field in fields), " and a bound for another" if has_bound else ""
        raise InvalidArgument(f"index {index.name} has the fields ({paths}), but got values for {count}{bound}")
    fixed = list(zip(fields, query.values, strict=False))
    prefix = b"".join(_part(field, part, "the value") for field, part in fixed)
    if len(prefix) > PARTS_BYTES_MAX:
        raise InvalidArgument(f"the values take {len(prefix)} bytes; the limit is {PARTS_BYTES_MAX}")
    first = _part(fields[count], query.start, "start") if query.start else _AFTER_NULL if has_bound else b""
    end = prefix + _part(fields[count], query.end, "end") if query.end else after_prefix(prefix)
    return IndexRange(prefix + first or NULL, end, b"".join(_tag(field, part) for field, part in fixed))


def _part(field: IndexField, part: bytes, role: str) -> bytes:
    return encode_tag(tag) if (tag := _tag(field, part)) else part_for(field, part, role)


def _tag(field: IndexField, part: bytes) -> bytes:
    """A tag is given as text or bytes, alone or within a key. Empty for any other value or field."""
    value = decode_part(TAG, part) if field.path == TAG and len(part) <= 2 * PARTS_BYTES_MAX else None
    return tag_of(value.encode() if isinstance(value, str) else value) if isinstance(value, str | bytes) else b""
