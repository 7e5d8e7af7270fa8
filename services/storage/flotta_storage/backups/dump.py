"""The rows of a replica as a stream, for a backup: its state at one index.

The rows are read from one frozen view, so that writes can continue. The event loop gets a turn after every few rows.
Further rows are read only while the connection to the receiver has capacity. The stream has no rows that had expired by
its group time, no records of request ids, and no foreign keys.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from typing import Final

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import Unavailable
from flotta_consensus.api import StateCorrupt
from flotta_proto.flotta import storage_pb2 as pb
from flotta_replica.api import FrozenView
from flotta_runtime.saved_rows import encode_row

from flotta_storage.core import keys
from flotta_storage.core.named_terms import lacks_point, term_id_at
from flotta_storage.core.rows import header_of, value_of
from flotta_storage.core.shard_state import ShardState, Stage
from flotta_storage.replicas.replica_table import Replica

PIECE_BYTES: Final = 256 << 10
SLICE_ROWS: Final = 256

_KEY_AT = len(keys.DATA_PREFIX)


async def dump(replica: Replica, witness: pb.TermPoint) -> AsyncIterator[pb.DumpPart]:
    """The head, the pieces and the end, from the state at the first step. Unavailable if the replica is still empty, or
    as soon as a corrupt row is read."""
    head = _head(replica, witness)
    mixed = replica.state() if replica.has_foreign_keys() else None
    if mixed is not None and mixed.sealed:  # its rows are those of the keys that it owned last
        mixed = replace(mixed, stage=Stage.SERVES)
    view = replica.machine.freeze()
    try:
        yield pb.DumpPart(head=head)
        end = pb.DumpEnd()
        async for piece in _pieces(view, head.group_time_ms, mixed, end):
            yield pb.DumpPart(rows=piece)
        yield pb.DumpPart(end=end)
    except StateCorrupt as corruption:
        text = f"rows of {replica.shard_id} cannot be read on this node: ask another replica"
        raise Unavailable(text, ErrorInfo(ErrorReason.CORRUPT), shard_id=replica.shard_id) from corruption
    finally:
        view.close()


def _head(replica: Replica, witness: pb.TermPoint) -> pb.DumpHead:
    state = replica.state()
    machine = replica.machine
    if state is None:
        raise Unavailable(
            f"the replica of {replica.shard_id} here is still empty",
            ErrorInfo(ErrorReason.NOT_READY),
            shard_id=replica.shard_id,
        )
    terms = machine.kept_row(keys.NAMED_TERMS_KEY)
    return pb.DumpHead(
        shard_id=state.shard_id,
        table=state.table,
        shard_index=state.shard_index,
        shard_count=state.shard_count,
        epoch=state.epoch,
        applied_index=machine.applied_index(),
        revision=replica.applied_revision(),
        group_time_ms=machine.group_time_ms(),
        cross_shard_revision=replica.ledger().last_revision,
        term_id=term_id_at(terms, replica.applied_revision()),
        diverged=lacks_point(terms, witness.term_id, witness.revision),
    )


async def _pieces(view: FrozenView, now_ms: int, mixed: ShardState | None, end: pb.DumpEnd) -> AsyncIterator[bytes]:
    """The encoded rows, which are counted in `end`, cut into pieces without regard to where a row ends. `mixed`: the
    record of the shard, if the replica has foreign keys; these are left out."""
    waiting = bytearray()
    rows = 0
    for number, (row_key, stored) in enumerate(view.scan(keys.DATA_PREFIX, keys.DATA_END), start=1):
        header = header_of(stored)
        key = row_key[_KEY_AT:]
        if not header.expired(now_ms) and (mixed is None or mixed.owns(key)):
            waiting += encode_row((key, value_of(stored), *header))
            rows += 1
        while len(waiting) >= PIECE_BYTES:
            end.row_bytes += PIECE_BYTES
            yield bytes(waiting[:PIECE_BYTES])
            del waiting[:PIECE_BYTES]
        if number % SLICE_ROWS == 0:
            await asyncio.sleep(0)
    end.rows = rows
    end.row_bytes += len(waiting)
    if waiting:
        yield bytes(waiting)
