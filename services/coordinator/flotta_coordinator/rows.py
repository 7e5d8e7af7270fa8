"""The cluster's state as rows in the replica's storage. Each record has a row of its own; small values share the head
row.

The rows written for an entry are exactly the records that it changed, so the rows and the state in memory then have the
same value. After a snapshot or a restart, `sequence` in the head row shows that the rows are newer.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import TypeVar

from flotta_replica import keys
from flotta_replica.api import Overlay, View

from flotta_coordinator.core.codec import decode, encode
from flotta_coordinator.core.credentials import Credential
from flotta_coordinator.core.results import Applied
from flotta_coordinator.core.state import (
    ACCESS_LOG_MAX,
    DECISIONS_MAX,
    ClusterState,
    Counters,
    Decision,
    ExpectedArchive,
    Former,
    Node,
    NodeStart,
    Note,
    Operation,
    Recoveries,
    Shard,
    SignOuts,
    Table,
)

T = TypeVar("T")

HEAD = keys.DATA + b"head"
_RECOVERIES = keys.DATA + b"roster"
_FORMER = keys.DATA + b"former"
_NODE = keys.DATA + b"node/"
_SHARD = keys.DATA + b"shard/"
_TABLE = keys.DATA + b"table/"
_DECISION = keys.DATA + b"why/"
_NOTE = keys.DATA + b"note/"
_OPERATION = keys.DATA + b"job/"
_GONE = keys.DATA + b"gone/"
_CREDENTIAL = keys.DATA + b"credential/"
_START = keys.DATA + b"start/"
_ARCHIVE = keys.DATA + b"archive/"
_ACCESS = keys.DATA + b"access/"
_SIGN_OUTS = keys.DATA + b"sign-outs"


@dataclass(frozen=True, slots=True)
class ClusterHead:
    """The small values of the cluster's state, which share one row."""

    cluster_id: str
    map_version: int
    sequence: int
    counters: Counters


@lru_cache(maxsize=8)  # it is read for every request, and changes with every entry
def _decoded(row: bytes) -> ClusterHead:
    return decode(ClusterHead, row)


def read_head(view: View) -> ClusterHead:
    """The head row, or that of an empty state."""
    row = view.get(HEAD)
    return _decoded(row) if row is not None else ClusterHead("", 0, 0, Counters())


def load(view: View) -> ClusterState:
    head = read_head(view)
    recoveries = view.get(_RECOVERIES)
    former = view.get(_FORMER)
    sign_outs = view.get(_SIGN_OUTS)

    def rows_of(prefix: bytes, kind: type[T]) -> tuple[T, ...]:
        return tuple(decode(kind, row) for _, row in view.scan(prefix, keys.prefix_end(prefix)))

    return ClusterState(
        cluster_id=head.cluster_id,
        map_version=head.map_version,
        sequence=head.sequence,
        counters=head.counters,
        nodes={node.node_id: node for node in rows_of(_NODE, Node)},
        tables={table.table_id: table for table in rows_of(_TABLE, Table)},
        shards={shard.shard_id: shard for shard in rows_of(_SHARD, Shard)},
        decisions=rows_of(_DECISION, Decision),
        notes={note.key: note for note in rows_of(_NOTE, Note)},
        operations={operation.number: operation for operation in rows_of(_OPERATION, Operation)},
        gone={node.node_id: node for node in rows_of(_GONE, Node)},
        recoveries=decode(Recoveries, recoveries) if recoveries is not None else Recoveries(),
        former=decode(Former, former) if former is not None else Former(),
        credentials={credential.name: credential for credential in rows_of(_CREDENTIAL, Credential)},
        starts={start.node_id: start for start in rows_of(_START, NodeStart)},
        archives={archive.place: archive for archive in rows_of(_ARCHIVE, ExpectedArchive)},
        access_log=rows_of(_ACCESS, Decision),
        sign_outs=decode(SignOuts, sign_outs) if sign_outs is not None else SignOuts(),
    )


def write(overlay: Overlay, applied: Applied) -> None:
    """Write the rows that one command changed."""
    state = applied.state
    overlay.put(HEAD, encode(ClusterHead(state.cluster_id, state.map_version, state.sequence, state.counters)))
    _put(overlay, _NODE, applied.nodes, state.nodes)
    _put(overlay, _GONE, applied.nodes, state.gone)
    _put(overlay, _SHARD, applied.shards, state.shards)
    _put(overlay, _TABLE, applied.tables, state.tables)
    _put(overlay, _NOTE, applied.notes, state.notes)
    _put(overlay, _CREDENTIAL, applied.credentials, state.credentials)
    _put(overlay, _START, applied.starts, state.starts)
    _put(overlay, _ARCHIVE, applied.archives, state.archives)
    if applied.recoveries:
        overlay.put(_RECOVERIES, encode(state.recoveries))
    if applied.former:
        overlay.put(_FORMER, encode(state.former))
    if applied.sign_outs:
        overlay.put(_SIGN_OUTS, encode(state.sign_outs))
    for number in applied.operations:
        if number in state.operations:
            overlay.put(_numbered(_OPERATION, number), encode(state.operations[number]))
        else:
            overlay.delete(_numbered(_OPERATION, number))
    _put_newest(overlay, _DECISION, state.decisions, applied.decisions, DECISIONS_MAX)
    _put_newest(overlay, _ACCESS, state.access_log, applied.access_log, ACCESS_LOG_MAX)


def _put_newest(overlay: Overlay, prefix: bytes, kept: Sequence[Decision], added: int, most: int) -> None:
    """Write the added rows of a log that keeps only the newest. Numbers without gaps determine which rows to delete."""
    if not added:
        return
    last = kept[-1].number
    for decision in kept[max(0, len(kept) - added) :]:
        overlay.put(_numbered(prefix, decision.number), encode(decision))
    for number in range(max(1, last - most - added + 1), last - most + 1):
        overlay.delete(_numbered(prefix, number))


def _put(overlay: Overlay, prefix: bytes, names: Iterable[str], records: Mapping[str, object]) -> None:
    for name in names:
        if name in records:
            overlay.put(prefix + name.encode(), encode(records[name]))
        else:
            overlay.delete(prefix + name.encode())


def _numbered(prefix: bytes, number: int) -> bytes:
    return prefix + number.to_bytes(8, "big")
