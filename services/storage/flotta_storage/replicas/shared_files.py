"""Looks after the files that small replicas share. A replica that has grown gets files of its own, rows of removed
replicas are deleted, and replicas beside a damaged block move away from it.

Invariants: one step runs at a time, in a thread. A replica whose own rows are damaged is not moved. Other damage
and a full disk put the rest off. Any other failure of the disk ends the process.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
from typing import Final

from flotta_consensus.api import StateDamaged
from flotta_replica.engine.rocks_engine import RocksEngine
from flotta_runtime.logging import get_logger

# Replicas must leave damaged files before a compaction reads them, and should get their own files while they are small:
# a move halves the node's put rate, and takes minutes for a million rows.
LOOK_S: Final = 5
EVERY_S: Final = 600  # how often space is freed, which rewrites up to 256 MiB of living rows in each shared family


class SharedFiles:
    """`run()` is its one task."""

    def __init__(self, engine: RocksEngine) -> None:
        self._engine = engine
        self._log = get_logger("storage.upkeep")

    async def run(self) -> None:
        rounds = 0
        while True:
            await asyncio.sleep(LOOK_S)
            rounds += 1
            if self._engine.has_damaged_files or rounds * LOOK_S >= EVERY_S:
                rounds = 0
                await self.once()
            else:
                await self.once(reclaim=False)

    async def once(self, *, reclaim: bool = True) -> None:
        try:
            for space in await asyncio.to_thread(self._engine.grown):
                with contextlib.suppress(KeyError, StateDamaged):  # removed meanwhile, or about to be recreated
                    if await asyncio.to_thread(self._engine.move_out, space):
                        self._log.info("rows of a replica moved to other files", space=space)
            removed = await asyncio.to_thread(self._engine.reclaim) if reclaim else 0
        except StateDamaged as damage:  # corrupt replicas are copied again, and the others leave their files
            self._log.warning("files are corrupt; rows of removed replicas stay for now", reason=str(damage))
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
            if reclaim:  # which tries the moves too, and keeps this warning rare
                self._log.warning("the disk is full; rows of removed replicas stay for now", reason=str(error))
        else:
            if removed:
                self._log.info("rows of removed replicas deleted", replicas=removed)
