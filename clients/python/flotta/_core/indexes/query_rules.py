"""Refuses the queries that an index cannot answer as the caller means them. Pure.

A client learns the definition from the first page, so these rules apply to the reply.
"""

from __future__ import annotations

from functools import lru_cache
from typing import TYPE_CHECKING, Final, NamedTuple

from flotta_cluster.hashing import tag_of
from flotta_cluster.indexes.definitions import TAG
from flotta_cluster.indexes.queries import QueryRanges, ranges_of
from flotta_cluster.indexes.values import decode_part
from flotta_proto.flotta.indexes_pb2 import QueryRequest
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition

from flotta.errors import InvalidArgumentError

if TYPE_CHECKING:
    from flotta._core.indexes.class_fields import ClassReview
    from flotta._core.typed.json_codec import JsonCodec

_TEXT_PART: Final = b"s:"


class QueryRules(NamedTuple):
    """What the queries of one index must check, for one class."""

    definition: IndexDefinition
    tag_place: int | None
    review: ClassReview | None  # None: the class and the index agree about every row


@lru_cache(maxsize=256)
def rules_for(definition: bytes, codec: JsonCodec | None, owner: str) -> QueryRules:
    index = IndexDefinition.FromString(definition)
    tag_place = next((place for place, field in enumerate(index.fields) if field.path == TAG), None)
    if codec is None:
        return QueryRules(index, tag_place, None)
    from flotta._core.indexes.class_fields import review_class  # imports pydantic

    review = review_class(codec, owner, index)
    has_doubts = review.mismatches or review.text_fields or review.conflicts or review.suspects
    return QueryRules(index, tag_place, review if has_doubts else None)


def refuse_ambiguous_tag(query: QueryRequest, place: int) -> None:
    """The string "ann" could mean `key(tag="ann")` or `{ann}`, and the wrong one would find nothing."""
    if place < len(query.values):
        choices = (any_of.values for any_of in query.any_of if any_of.field == place)
        parts = next(choices, [query.values[place]])
    elif place > len(query.values):
        return
    elif query.prefix:
        raise InvalidArgumentError(f"prefix cannot select values of {TAG}; pass keys with a tag as start and end")
    else:
        parts = [query.start, query.end]
    for part in parts:
        if part.startswith(_TEXT_PART):
            text = decode_part(TAG, part)
            if tag_of(text.encode()) == text.encode():
                braced = f"{{{text}}}"
                raise InvalidArgumentError(
                    f"the value {text!r:.80} for {TAG} could mean two tags: write flotta.key(tag={text!r:.80}) if "
                    f"flotta.key has made the keys, or {braced!r:.80} if they have that text"
                )


def constrained_fields(query: QueryRequest) -> int:
    """The number of leading fields that have a value or a bound."""
    return len(query.values) + bool(query.start or query.end or query.prefix)


def ranges_at(index: IndexDefinition, query: QueryRequest, place: int) -> QueryRanges:
    """The query's condition on one field, as ranges of that field's key parts. All earlier fields must have values."""
    if place == len(query.values):
        condition = QueryRequest(start=query.start, end=query.end, prefix=query.prefix)
    else:
        condition = QueryRequest(values=[query.values[place]])
    for any_of in query.any_of:
        if any_of.field == place:
            condition.any_of.add(values=any_of.values)
    return ranges_of(IndexDefinition(fields=[index.fields[place]]), condition)


def depends_on_order(query: QueryRequest, place: int) -> bool:
    """Whether the order of a field's values decides which rows the query returns, or in which order."""
    if not query.scan.count_only:
        return place >= len(query.values)
    return place == len(query.values) and bool(query.start or query.end) and not query.prefix
