"""Work that is cancelled while a thread opens its file leaves no open file behind."""

import asyncio
import threading
from unittest.mock import Mock

import pytest
from flotta_admin.backups.archiver.full_backup import FullBackup
from flotta_admin.backups.saving import backup
from flotta_admin.operations.operation import in_steps
from flotta_backup.format import files, folder_modes
from flotta_backup.format.names import FullBackupName
from flotta_backup.stores import store
from flotta_proto.kvdb.coordinator_pb2 import ShardRecord

from tests.harness.waiting import until

SHARD = ShardRecord(shard_id="shard-0")


class EndlessDump:
    async def dump(self, shard_id, begin, write, *_):
        await begin()
        await asyncio.Event().wait()


async def save_to_an_archive(folder):
    full = FullBackup(Mock(), EndlessDump(), store.FolderStore(folder), Mock(), Mock(), Mock(), Mock())
    await full._save(FullBackupName(0, "ab"), SHARD)


async def save_to_a_directory(folder):
    await backup._save(EndlessDump(), asyncio.Semaphore(), Mock(), folder, SHARD)


async def write_in_steps(folder):
    def steps():
        with files.make_file(folder / "rows"):
            while True:
                yield

    await in_steps(steps())


@pytest.mark.parametrize("work", [save_to_an_archive, save_to_a_directory, write_in_steps])
async def test_file_is_closed(work, tmp_path, monkeypatch):
    opened = []
    released = threading.Event()

    def make_file(path):
        opened.append(path.open("xb"))
        released.wait(60)
        return opened[-1]

    monkeypatch.setattr(files, "make_file", make_file)
    monkeypatch.setattr(folder_modes, "make_file", make_file)
    task = asyncio.create_task(work(tmp_path))
    await until(lambda: opened)
    task.cancel()
    await asyncio.sleep(0)  # the task sees the cancellation first
    released.set()
    await asyncio.wait([task])  # it keeps its traceback, so no finalizer closes the file
    await until(lambda: opened[0].closed)
    assert task.cancelled()
