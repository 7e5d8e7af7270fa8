"""Index definitions on their way from a source to a mirror. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from flotta_cluster.indexes.definitions import definitions_of
from flotta_proto.flotta.mirror_pb2 import SourceIndexes
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition, TableOptions


def offer_indexes(options: TableOptions | None) -> SourceIndexes:
    return SourceIndexes(exact=definitions_of(options))


def offered_indexes(offered: SourceIndexes) -> Sequence[IndexDefinition]:
    return offered.exact or offered.definitions  # see `previous_release.py`
