"""The digest of a replica: replicas with the same contents at the same log position have the same digest.

The rows are read from one frozen view in slices, so that writes and the event loop are not blocked. The digest of the
data leaves out expired rows, swept or not, and foreign keys. A second one covers all request ids and index rows. Each
index is also compared with the rows that it belongs to, which finds faults that all replicas share.
"""

from __future__ import annotations

import asyncio
import hashlib
import struct
from collections.abc import AsyncIterator
from typing import Final

from flotta_proto.flotta.storage_pb2 import ReplicaDigest
from flotta_replica.api import View
from flotta_replica.keys import prefix_end
from flotta_replica.view import Row

from flotta_storage.core import keys
from flotta_storage.core.rows import header_of
from flotta_storage.core.shard_state import ShardState
from flotta_storage.indexes.catalog import IndexPhase
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.split.open_splits import DATA, DEDUP, TIMED_IDS, RowKind, read_page

SLICE_ROWS: Final = 256

_LENGTHS = struct.Struct(">II")


async def digest(replica: Replica) -> ReplicaDigest:
    machine = replica.machine
    applied, now_ms, state = machine.applied_index(), machine.group_time_ms(), replica.state()
    mixed = replica.has_foreign_keys()
    owner = state if replica.open_split() is not None else None  # children's expired rows may lack their index rows
    view = machine.freeze()
    hashed, indexes = hashlib.sha256(), hashlib.sha256()
    count, wrong_index = 0, ""
    checksums = {index.spec: 0 for index in replica.indexes().indexes if index.phase is not IndexPhase.FILLING}
    try:
        for kind, name in ((DATA, "TTL index"), (DEDUP, "index of request ids")):
            expected = _KeySet(kind, owner)
            async for rows in _slices(view, kind.low, kind.high):
                expected.add([index_key for row in rows if (index_key := kind.index_key(*row)) is not None])
                if kind is DEDUP:
                    indexes.update(_encoded(rows))
                    continue
                for spec in checksums:
                    checksums[spec] += sum(map(hash, spec.entries(rows)))
                live = [row for row in rows if not header_of(row[1]).expired(now_ms)]
                if state is not None and mixed:
                    owned = state.own([kind.key_of(key) for key, _ in live])
                    live = [row for row, ours in zip(live, owned, strict=True) if ours]
                hashed.update(_encoded(live))
                count += len(live)
            found, prefix = _KeySet(kind, owner), kind.index_prefix or b""
            async for rows in _slices(view, prefix, prefix_end(prefix) or b""):
                found.add([key for key, _ in rows])
                indexes.update(_encoded(rows))
            may_have_more = kind is DATA and view.get(keys.CLEARED_KEY) is not None
            if found.checksum != expected.checksum and not (may_have_more and found.size > expected.size):
                wrong_index = name
        async for rows in _slices(view, TIMED_IDS.low, TIMED_IDS.high):
            indexes.update(_encoded(rows))
        for spec, checksum in checksums.items():
            async for rows in _slices(view, *spec.bounds):
                checksum -= sum(hash(entry) for entry, _ in rows)
                indexes.update(_encoded(rows))
            wrong_index = f"index {spec.name!r}" if checksum else wrong_index
    finally:
        view.close()
    return ReplicaDigest(
        shard_id=replica.shard_id,
        group_id=replica.group,
        replica_id=replica.replica,
        applied_index=applied,
        keys=count,
        sha256=hashed.digest(),
        epoch=state.epoch if state is not None else 0,
        indexes_sha256=indexes.digest(),
        wrong_index=wrong_index,
    )


class _KeySet:
    """A summary of index keys that does not depend on their order. With `owner`, only those of its keys count."""

    def __init__(self, kind: RowKind, owner: ShardState | None) -> None:
        self._kind, self._owner = kind, owner
        self.size = self.checksum = 0

    def add(self, row_keys: list[bytes]) -> None:
        if self._owner is not None:
            owned = self._owner.own([self._kind.key_of(self._kind.row_of_index(key)) for key in row_keys])
            row_keys = [key for key, is_own in zip(row_keys, owned, strict=True) if is_own]
        self.size += len(row_keys)
        self.checksum += sum(map(hash, row_keys))


def _encoded(rows: list[Row]) -> bytes:
    return b"".join(_LENGTHS.pack(len(key), len(row)) + key + row for key, row in rows)


async def _slices(view: View, low: bytes, high: bytes) -> AsyncIterator[list[Row]]:
    while True:
        rows, ended = read_page(view, low, high, SLICE_ROWS)
        yield rows
        if ended:
            return
        low = rows[-1][0] + b"\x00"
        await asyncio.sleep(0)
