"""Writes the changes into an archive: a file for each round, which are joined later."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Sequence
from typing import Final

from flotta_backup.format.frames import FIRST_LINE, frame_of
from flotta_backup.format.joining import Joiner
from flotta_backup.format.names import ChangesName, parse
from flotta_backup.stores.store import Store
from flotta_proto.flotta.archive_pb2 import Behind, Block, Catalog, Round, ShardBlock
from flotta_runtime.logging import get_logger

BYTES_MAX: Final = 64 << 20
"""Of changes in memory. While there are more, nobody is asked for others."""
JOINED_BYTES_MAX: Final = 1 << 30
LEFT_MS: Final = 1_200_000  # an archiver that runs has joined its files by then
PART_MS_MAX: Final = 60_000  # others' files for longer times are taken for joined ones


class ChangeLog:
    """`run` is in the name of the file of each round. Joined files have another one."""

    def __init__(self, store: Store, run: str) -> None:
        self._store = store
        self._run = run
        self._joined_run = secrets.token_hex(4)  # a joined file may cover the same time as one of its parts
        self._frames: list[bytes] = []
        self._bytes = 0
        self._first_ms = self._last_ms = 0  # group times of the waiting changes; 0: there are none
        self._upto_ms = 0  # end of the last stored file
        self._named_ms = 0  # in the newest name; a write that was cancelled may still go on under it
        self._damaged: set[ChangesName] = set()
        self._log = get_logger("admin.archive")

    @property
    def has_room(self) -> bool:
        return self._bytes < BYTES_MAX

    def add(self, block: ShardBlock) -> None:
        frame = frame_of(Block(shard=block))
        self._frames.append(frame)
        self._bytes += len(frame)
        self._first_ms = min(self._first_ms or block.first_ms, block.first_ms)
        self._last_ms = max(self._last_ms, block.last_ms)

    async def write(self, catalog: Catalog, covered_ms: int, behind: Sequence[Behind]) -> None:
        """End a round: store all changes that were added. If that fails, they stay for the next round."""
        frames, size = self._frames, self._bytes
        self._frames = []
        first_ms, last_ms = self._first_ms, self._last_ms
        self._first_ms = self._last_ms = 0
        from_ms = min(self._upto_ms or covered_ms, first_ms or covered_ms)
        name = ChangesName(from_ms, max(self._named_ms + 1, covered_ms, last_ms), self._run)
        self._named_ms = name.upto_ms
        around = frame_of(Block(catalog=catalog)), frame_of(Block(round=Round(time_ms=covered_ms, behind=behind)))
        try:
            await asyncio.to_thread(self._store_file, str(name), [FIRST_LINE, around[0], *frames, around[1]])
        except BaseException:
            self._frames = frames + self._frames
            self._first_ms = min(first_ms or self._first_ms, self._first_ms or first_ms)
            self._last_ms = max(last_ms, self._last_ms)
            raise
        self._bytes -= size
        self._upto_ms = name.upto_ms

    def _store_file(self, name: str, frames: Sequence[bytes]) -> None:
        with self._store.new(name) as file:
            for frame in frames:
                file.write(frame)
            file.finish()

    def join(self, now_ms: int) -> None:
        """Make one file of the small ones: those of this archiver, and those that others have left. Blocks."""
        parts, size = list[ChangesName](), 0
        for file in self._store.files():
            name = parse(file.name)
            if isinstance(name, ChangesName) and self._is_part(name, now_ms) and size + file.size <= JOINED_BYTES_MAX:
                parts.append(name)
                size += file.size
        if len(parts) < 2:
            return
        upto_ms = max(name.upto_ms for name in parts)
        with self._store.new(str(ChangesName(min(name.from_ms for name in parts), upto_ms, self._joined_run))) as made:
            made.write(FIRST_LINE)
            joiner = Joiner()
            for name in parts:
                try:
                    joiner.begin()
                    for piece in self._store.read(str(name)):
                        made.write(joiner.feed(piece))
                    joiner.end()
                except ValueError as error:
                    self._log.error("a file of the archive is damaged", file=str(name), reason=str(error))
                    self._damaged.add(name)
                    return
            made.finish()
        self._store.remove(map(str, parts))

    def _is_part(self, name: ChangesName, now_ms: int) -> bool:
        if name in self._damaged:
            return False
        is_left = name.upto_ms < now_ms - LEFT_MS and name.upto_ms - name.from_ms < PART_MS_MAX
        return name.run == self._run or is_left
