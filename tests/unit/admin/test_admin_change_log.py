"""The files of changes in an archive: what is in them if the store fails, and after they are joined."""

from __future__ import annotations

from pathlib import Path

import pytest
from flotta_admin.backups.archiver.change_log import ChangeLog
from flotta_backup.format.frames import FrameReader
from flotta_backup.format.names import ChangesName, parse
from flotta_backup.stores.store import FolderStore, NewFile
from flotta_proto.flotta.archive_pb2 import Block, Catalog, ShardBlock


class FullStore(FolderStore):
    """A folder whose disk can be full."""

    is_full = False

    def new(self, name: str) -> NewFile:
        if self.is_full:
            raise OSError(28, "No space left on device")
        return super().new(name)


def read(store: FolderStore) -> list[Block]:
    found = []
    for file in store.files():
        reader = FrameReader()
        for piece in store.read(file.name):
            found += reader.feed(piece)
        reader.finish()
    return found


def names(store: FolderStore) -> list[ChangesName]:
    return [name for file in store.files() if isinstance(name := parse(file.name), ChangesName)]


def block(upto: int) -> ShardBlock:
    return ShardBlock(table_id="t1", after=upto - 1, upto=upto, first_ms=upto, last_ms=upto)


async def test_changes_wait_until_the_store_takes_them(tmp_path: Path) -> None:
    store = FullStore(tmp_path)
    log = ChangeLog(store, "1a2b")
    log.add(block(500))
    store.is_full = True
    with pytest.raises(OSError, match="No space"):
        await log.write(Catalog(tables="[]"), 1_000, [])
    log.add(block(1_700))
    store.is_full = False
    await log.write(Catalog(tables="[]"), 2_000, [])
    assert names(store) == [ChangesName(500, 2_000, "1a2b")]
    assert [one.shard.upto for one in read(store) if one.HasField("shard")] == [500, 1_700]


async def test_joined_files_have_all_blocks_and_each_catalog_once(tmp_path: Path) -> None:
    store = FolderStore(tmp_path)
    log = ChangeLog(store, "1a2b")
    for time_ms, tables in ((1_000, "[1]"), (2_000, "[1]"), (3_000, "[2]"), (4_000, "[1]")):
        log.add(block(time_ms))
        await log.write(Catalog(time_ms=time_ms, tables=tables), time_ms, [])
    before = read(store)
    log.join(now_ms=5_000)
    (name,) = names(store)
    assert (name.from_ms, name.upto_ms) == (1_000, 4_000)
    assert read(store) == [one for one in before if one.catalog.time_ms != 2_000]
    log.join(now_ms=5_000)
    assert names(store) == [name]


async def test_what_others_have_left_is_joined_later_and_damaged_files_stay(tmp_path: Path) -> None:
    store = FolderStore(tmp_path)
    for run in ("aaaa", "bbbb", "cccc"):
        await ChangeLog(store, run).write(Catalog(tables=run), 1_000, [])
    damaged = tmp_path / str(ChangesName(1_000, 1_000, "bbbb"))
    damaged.write_bytes(damaged.read_bytes()[:-1])
    log = ChangeLog(store, "dddd")
    log.join(now_ms=2_000)
    assert len(names(store)) == 3
    for _ in range(2):
        log.join(now_ms=10_000_000)
    assert [name.run for name in names(store) if name.run in ("aaaa", "bbbb", "cccc")] == ["bbbb"]
    damaged.unlink()
    assert [one.catalog.tables for one in read(store) if one.HasField("catalog")] == ["aaaa", "cccc"]
