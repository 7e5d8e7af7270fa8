"""Decides which tables of the source need a mirror here, and which mirrors need another copy because tables of the
source have changed. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from hashlib import blake2b
from typing import Final, NamedTuple, Self

from flotta_cluster.hashing import DEFAULT_TABLE, has_tags, shard_name
from flotta_cluster.indexes.definitions import definitions_of
from flotta_cluster.namespaces import is_of_namespace
from flotta_cluster.shard_map import ShardMap, TableRoutes
from flotta_proto.flotta.gateways_pb2 import Gateway
from flotta_proto.flotta.mirror_pb2 import DescribeResponse, SourceTable
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition, MirrorOf

from flotta_gateway.dispatch.shard_calls import PinnedTable
from flotta_gateway.mirrors.mirrored_indexes import offered_indexes

DROP_AFTER_MS: Final = 300_000
"""So long a mirror that clients use outlives its source, because that may have been dropped by mistake. An operator who
orders a new copy ends this sooner."""


class LocalMirror(NamedTuple):
    """A mirror on the map of this cluster. `name` is the one that clients use once all rows are copied."""

    table: PinnedTable
    name: str
    num_shards: int
    is_changing: bool  # its shards are being split or merged
    of: MirrorOf
    indexes: Sequence[IndexDefinition] = ()

    @property
    def is_hidden(self) -> bool:
        return bool(self.of.name)


def mirrors_of(current: ShardMap) -> dict[str, LocalMirror]:
    """The mirrors of this cluster, by id."""
    tables: Iterable[tuple[str, TableRoutes]] = ((DEFAULT_TABLE, current), *current.others.items())
    found = {}
    for name, table in tables:
        if table.options is not None and table.options.HasField("mirror"):
            of = table.options.mirror
            count = table.num_shards
            is_changing = len(table.routes) != count or shard_name(table.table_id, count) in current.shards
            known = PinnedTable(name, table.table_id)
            indexes = tuple(definitions_of(table.options))
            found[table.table_id] = LocalMirror(known, of.name or name, count, is_changing, of, indexes)
    return found


class SourceTables(NamedTuple):
    """What the source has reported about its tables, for one look at each of thousands of mirrors."""

    cluster_id: str
    by_id: Mapping[str, SourceTable]
    by_name: Mapping[str, SourceTable]
    dropped: frozenset[str]  # ids
    mirrored: frozenset[str] = frozenset()  # ids of tables here that the source's cluster mirrors
    closed: frozenset[str] = frozenset()  # ids of sources that this cluster may not read

    @classmethod
    def of(cls, described: DescribeResponse) -> Self:
        by_id = {source.table_id: source for source in described.tables}
        by_name = {source.name: source for source in by_id.values()}
        dropped, mirrored, closed = map(frozenset, (described.dropped, described.mirrored, described.closed))
        return cls(described.cluster_id, by_id, by_name, dropped, mirrored, closed)


class Missing(NamedTuple):
    """Tables of the source that lack a wanted mirror: those that may get one, and by name why others cannot."""

    tables: list[SourceTable]
    refused: dict[str, str]


def unmirrored(there: SourceTables, known: Iterable[LocalMirror]) -> list[SourceTable]:
    """The tables of the source of which none of the `known` mirrors has the rows or the name."""
    names = set()
    sources = set()
    for mirror in known:
        names.add(mirror.name)
        if mirror.of.cluster_id == there.cluster_id:
            sources.add(mirror.of.table_id)
    return [one for one in there.by_id.values() if one.table_id not in sources and one.name not in names]


def missing_mirrors(tables: Iterable[SourceTable], current: ShardMap, is_wanted: Callable[[str], bool]) -> Missing:
    """`tables`: some of those that `unmirrored` gives. Those that are refused may still rejoin (`rejoins.py`)."""
    missing = Missing([], {})
    for source in tables:
        if not is_wanted(source.name):
            continue
        present = current.table(source.name)
        if present is None or not present.initialised:
            missing.tables.append(source)
        elif present.options is not None and present.options.moved_to:
            missing.refused[source.name] = "it has moved to another cluster, but may have writes that the source lacks"
        elif source.name != DEFAULT_TABLE and not is_of_namespace(source.name):
            missing.refused[source.name] = "this cluster has an ordinary table with this name, which is left alone"
        elif present.num_shards != source.num_shards:
            missing.refused[source.name] = (
                f"it has {present.num_shards} shards here and {source.num_shards} at the source: make them equal"
            )
        else:
            missing.tables.append(source)
    return missing


def gateways_of_source(gateways: Iterable[Gateway], source: str) -> list[Gateway]:
    """Those that mirror a source, which divide its tables among them. The first of `gateways` always does."""
    own, *others = gateways
    return [own, *(one for one in others if one.mirror_source == source)]


def able(gateways: Sequence[Gateway]) -> set[str]:
    """The ids of those that reach the source; of all if none does."""
    return {one.gateway_id for one in gateways if not one.source_lost} or {one.gateway_id for one in gateways}


def owner_of(table_id: str, gateways: Sequence[Gateway]) -> str:
    """The id of the gateway that copies a table, chosen by rendezvous hashing among those that mirror the same source.
    While some of them cannot reach the source, it is one of the others."""
    return max((_weight(gateway_id, table_id) for gateway_id in able(gateways)), default=(b"", ""))[1]


def _weight(gateway_id: str, table_id: str) -> tuple[bytes, str]:
    return blake2b(f"{gateway_id} {table_id}".encode(), digest_size=16).digest(), gateway_id


class Renewal(NamedTuple):
    """A new copy that a mirror needs: of the source's table with this id (empty: as before), which has so many
    shards."""

    source_id: str
    num_shards: int


def renewal_of(mirror: LocalMirror, there: SourceTables) -> Renewal | None:
    """The new copy that a mirror needs because the source has another number of shards by now. None while the shards of
    the mirror are being split or merged."""
    source = there.by_id.get(mirror.of.table_id)
    if source is None or source.num_shards == mirror.num_shards or mirror.is_changing:
        return None
    return Renewal("", source.num_shards)


def new_indexes(mirror: LocalMirror, there: SourceTables) -> Sequence[IndexDefinition] | None:
    """The source's indexes, if the mirror has others. It first has to get the source's number of shards."""
    source = there.by_id.get(mirror.of.table_id)
    if source is None or not source.HasField("indexes") or source.num_shards != mirror.num_shards or mirror.is_changing:
        return None
    indexes = offered_indexes(source.indexes)
    return None if tuple(indexes) == mirror.indexes else indexes


def replacement_of(mirror: LocalMirror, there: SourceTables) -> Renewal | None:
    """A new copy, of the table that has got the mirror's name at the source since its own source was dropped. A mirror
    cannot take over the rows of a table that spreads its keys in another way."""
    source = there.by_name.get(mirror.name)
    if source is None or has_tags(source.table_id) != has_tags(mirror.table.table_id):
        return None
    return Renewal(source.table_id, source.num_shards)
