"""The digest of a replica: replicas with the same contents at the same log position have the same digest.

The rows are read from one frozen view in slices, so that writes and the event loop are not blocked. Expired rows, swept
or not, are left out, and so are foreign keys.
"""

from __future__ import annotations

import asyncio
import hashlib
import struct
from typing import Final

from flotta_proto.flotta.storage_pb2 import ReplicaDigest

from flotta_storage.core import keys
from flotta_storage.core.rows import header_of
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.split.open_splits import some_rows

SLICE_ROWS: Final = 256

_LENGTHS = struct.Struct(">II")


async def digest(replica: Replica) -> ReplicaDigest:
    machine = replica.machine
    applied, now_ms, state = machine.applied_index(), machine.group_time_ms(), replica.state()
    mixed = replica.has_foreign_keys()
    view = machine.freeze()
    hashed = hashlib.sha256()
    count = 0
    try:
        low = keys.DATA_PREFIX
        while True:
            rows, ended = some_rows(view, low, keys.DATA_END, SLICE_ROWS)
            owned = [True] * len(rows)
            if state is not None and mixed:
                owned = state.own([key[len(keys.DATA_PREFIX) :] for key, _ in rows])
            for (key, row), ours in zip(rows, owned, strict=True):
                if ours and not header_of(row).expired(now_ms):
                    hashed.update(_LENGTHS.pack(len(key), len(row)))
                    hashed.update(key)
                    hashed.update(row)
                    count += 1
            if ended:
                break
            low = rows[-1][0] + b"\x00"
            await asyncio.sleep(0)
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
    )
