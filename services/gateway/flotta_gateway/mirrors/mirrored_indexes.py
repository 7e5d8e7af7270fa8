"""Index definitions on their way from a source to a mirror, either of which may run an older release. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from flotta_cluster.indexes.definitions import definitions_of, is_extended, needs_second_extraction
from flotta_proto.flotta.mirror_pb2 import SourceIndexes
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition, TableOptions


def offer_indexes(options: TableOptions | None) -> SourceIndexes:
    """An older mirror builds what it can with the first extraction, and lacks the other indexes."""
    indexes = definitions_of(options)
    offered = SourceIndexes(exact=indexes if needs_second_extraction(indexes) else ())
    for index in indexes:
        if not is_extended(index):
            offered.definitions.add(
                name=index.name, fields=index.fields, unique=index.unique, skips_invalid=index.skips_invalid
            )
    return offered


def offered_indexes(offered: SourceIndexes) -> Sequence[IndexDefinition]:
    return offered.exact or offered.definitions


def method_to_set(indexes: Sequence[IndexDefinition]) -> str:
    """The method of `Mirrors` that takes these indexes."""
    return "SetExactIndexes" if needs_second_extraction(indexes) else "SetIndexes"
