"""The files of changes in an archive: what is in them if the store fails, and after they are joined."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from flotta_admin.backups.archiver.change_log import ChangeLog
from flotta_backup.format.folder_modes import NewFile
from flotta_backup.format.frames import block_of, frames_in
from flotta_backup.format.names import ChangesName, parse
from flotta_backup.pitr.reading import ArchiveReader, summary_of
from flotta_backup.stores.store import FolderStore
from flotta_proto.flotta.archive_pb2 import Block, Catalog, ShardBlock


class FullStore(FolderStore):
    """A folder whose disk can be full."""

    is_full = False

    def new(self, name: str) -> NewFile:
        if self.is_full:
            raise OSError(28, "No space left on device")
        return super().new(name)


def read(store: FolderStore) -> list[Block]:
    return [block_of(frame) for file in store.files() for frame in frames_in(store.read(file.name))]


def names(store: FolderStore) -> list[ChangesName]:
    return [name for file in store.files() if isinstance(name := parse(file.name), ChangesName)]


def block(upto: int) -> ShardBlock:
    return ShardBlock(table_id="t1", after=upto - 1, upto=upto, first_ms=upto, last_ms=upto)


def catalog(time_ms: int, name: str) -> Catalog:
    tables = [{"name": name, "table_id": "t1", "num_shards": 1, "replication_factor": 1}]
    return Catalog(time_ms=time_ms - 1_000, until_ms=time_ms, tables=json.dumps(tables), dated=True)


async def store_round(log: ChangeLog, time_ms: int, name: str = "orders") -> None:
    log.end_round([], time_ms, [])
    log.add_catalog(catalog(time_ms, name))
    await log.write()


async def test_changes_and_catalogs_are_buffered_until_stored(tmp_path: Path) -> None:
    store = FullStore(tmp_path)
    log = ChangeLog(store, "c", "1a2b", "77aa")
    log.add(block(500))
    store.is_full = True
    with pytest.raises(OSError, match="No space"):
        await store_round(log, 1_000, "before")
    log.add(block(1_700))
    store.is_full = False
    await store_round(log, 2_000)
    assert names(store) == [ChangesName(500, 2_000, "1a2b")]
    assert [one.shard.upto for one in read(store) if one.HasField("shard")] == [500, 1_700]
    assert list(read(store)[0].summary.catalogs) == [catalog(1_000, "before"), catalog(2_000, "orders")]


async def test_joined_file_has_all_blocks_unique_catalogs_and_one_summary(tmp_path: Path) -> None:
    store = FolderStore(tmp_path)
    log = ChangeLog(store, "c", "1a2b", "77aa")
    for number, name in enumerate("aaba", 1):
        log.add(block(number))
        await store_round(log, number * 1_000, name)
    before = [one for one in read(store) if not one.HasField("summary")]
    for _ in range(2):
        assert log.join(ArchiveReader(store).survey(), now_ms=5_000) is None
        assert names(store) == [ChangesName(1, 4_000, "77aa")]
    first, *body = read(store)
    assert body == [one for one in before if one.catalog.time_ms != 2_000]
    assert summary_of(store, names(store)[0], store.files()[0].size) == (first.summary, "")
    assert [(span.after, span.upto) for span in first.summary.spans] == [(0, 4)]
    assert [one.until_ms for one in first.summary.catalogs] == [2_000, 3_000, 4_000]


async def test_leftover_files_are_joined_later_and_corrupt_files_kept(tmp_path: Path) -> None:
    store, corrupt = FolderStore(tmp_path), str(ChangesName(1_000, 1_000, "bbbb"))
    for run in ("aaaa", "bbbb", "cccc"):
        await store_round(ChangeLog(store, "c", run, "77aa"), 1_000)
    (tmp_path / corrupt).write_bytes((tmp_path / corrupt).read_bytes()[:-1] + b"x")
    log, reader = ChangeLog(store, "c", "dddd", "77aa"), ArchiveReader(store)
    assert log.join(reader.survey(), now_ms=2_000) is None
    corruption = log.join(reader.survey(), now_ms=10_000_000)
    assert (corruption, len(names(store))) == ((corrupt, "a block does not match its checksum"), 3)
    reader.distrust(*corruption)
    log.join(reader.survey(), now_ms=10_000_000)
    assert [name.run for name in names(store)] == ["77aa", "bbbb"]
