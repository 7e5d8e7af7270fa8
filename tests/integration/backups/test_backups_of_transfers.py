"""Cross-shard transactions are atomic in the backups and archives of a real cluster."""

import asyncio
import time
from random import Random
from unittest.mock import AsyncMock
from uuid import uuid4

import pytest
from flotta_admin.backups.archiver import backup_schedule, follower, rounds
from flotta_admin.backups.archiver.chains import Chains
from flotta_admin.backups.archiver.clock import ArchiveClock
from flotta_admin.backups.archiver.full_backup import FullBackup
from flotta_admin.backups.shard_client import ShardClient
from flotta_backup.format import files
from flotta_backup.format.names import FullBackupName
from flotta_backup.pitr.as_of import BackupAsOf
from flotta_backup.pitr.plan import Wanted
from flotta_backup.pitr.reading import ArchiveReader
from flotta_backup.pitr.restore_points import RestorePoint
from flotta_backup.pitr.timeline import CLOCKS_DIFFER_MS
from flotta_backup.stores.store import FolderStore
from flotta_cluster.errors import PreconditionFailed, Unavailable
from flotta_cluster.hashing import shard_index, table_of
from flotta_proto.flotta.storage_pb2 import ShardChanges, TermPoint
from flotta_runtime.clock import SYSTEM_CLOCK, SystemClock
from flotta_runtime.rpc.server import dialer

from tests.harness.cluster.whole_cluster import SHARED, running
from tests.harness.waiting import until
from tests.integration.backups.archive_steps import ARCHIVING, archived

ACCOUNTS = list("abcd")  # in four shards


def total(path):
    rows = [row for shard in files.read_manifest(path).shards for some in files.read_rows(path, shard) for row in some]
    return sum(int(row.value) for row in rows)


def total_at(archive, time_ms, tables=None):
    path, moment = archive.with_name(f"at-{time_ms}"), RestorePoint(time_ms)
    making = BackupAsOf(ArchiveReader(FolderStore(archive)), files.begin(path), Wanted(moment, moment, tables))
    list(making.steps())
    files.complete(path, making.document)
    return total(path)


async def full_backup(cluster, folder, table_id, clock):
    shards = ShardClient(cluster.admin._coordinators, dialer(SHARED["internal_token"], None))
    backup = FullBackup(
        cluster.admin._coordinators,
        shards,
        FolderStore(folder),
        clock,
        AsyncMock(),
        lambda _: None,
        lambda _: TermPoint(),
    )
    try:
        return await backup.save(FullBackupName(0, uuid4().hex), [table_id])
    finally:
        await shards.close()


async def test_transfers_keep_their_sum(tmp_path, monkeypatch):
    monkeypatch.setattr(rounds, "EVERY_S", 0.3)
    monkeypatch.setattr(backup_schedule, "PAUSE_MS", 50)
    monkeypatch.setattr(backup_schedule, "LOOK_S", 0.05)
    monkeypatch.setattr(follower, "EVERY_MS", 200)
    monkeypatch.setattr(follower, "SLACK_MS", 1_000)
    options = {"nodes": 1, "backup_dir": tmp_path / "b"}
    async with running(tmp_path / "c", **options) as cluster:
        await cluster.create(4, 1)
        await cluster.client.put_many(dict.fromkeys(ACCOUNTS, "100"))
        random, alone, times_ms, dumped = Random(1), asyncio.Lock(), [], []
        dump, changes, due, ids = ShardClient.dump, ShardClient.changes, Chains.due, {}

        async def transfer(t):
            """Changes three accounts, only reads the fourth, and deletes a key that is not there."""
            amount = random.randrange(1, 1000)
            entries = await t.get_many(keys := random.sample(ACCOUNTS, 4))
            for key, entry, added in zip(keys, entries, (amount, 2 * amount, -3 * amount), strict=False):
                t.put(key, str(int(entry.value) + added))
            t.delete(f"absent {amount}")

        async def dump_after_a_transfer(client, shard_id, *others):
            async with alone:
                await cluster.client.transact(transfer)
                dumped.append(shard_id)
                return await dump(client, shard_id, *others)

        async def changes_after_a_transfer(client, shard_id, wanted):
            if table_of(shard_id) == ids.get("silent"):
                raise Unavailable("it has no quorum")
            if not wanted.HasField("after"):
                await cluster.client.transact(transfer)
            elif shard_id == "shard-1" and dumped.count(shard_id) == 1:
                return ShardChanges(compacted="they are too old")
            return await changes(client, shard_id, wanted)

        monkeypatch.setattr(ShardClient, "dump", dump_after_a_transfer)
        monkeypatch.setattr(ShardClient, "changes", changes_after_a_transfer)
        ended = await cluster.ended(await cluster.order("/admin/backups", directory="one"))
        assert ended["status"] == "DONE", ended
        assert total(tmp_path / "b" / "one") == 400
        assert len(dumped) == 5 and len(list((tmp_path / "b" / "one").iterdir())) == 5

        async def involve(t):
            t.put("e", "0")
            t.table("involved").put("e", "0")

        # Each table gets a full backup of its own, which must wait for the open parts of the others.
        for name in ("involved", "idle", "silent"):
            ids[name] = (await cluster.client.create_table(name, shards=1)).table_id
        await cluster.client.transact(involve)
        monkeypatch.setattr(Chains, "due", lambda *arguments: set(sorted(due(*arguments))[:1]))
        await cluster.stop_admin()
        cluster.of_admin = ARCHIVING
        await cluster.start_admin()
        await archived(cluster)
        for _ in range(3):
            await cluster.client.transact(transfer)
            times_ms += [entry.update_time_ms for entry in await cluster.client.get_many(ACCOUNTS)]
        settled_ms = time.time() * 1000 + CLOCKS_DIFFER_MS  # all full backups have ended
        await archived(cluster, lambda found: found["until_ms"] > settled_ms)
    archive = tmp_path / "b" / "archive"
    full_backups = ArchiveReader(FolderStore(archive)).survey().full_backups.values()
    dumped_ms = max(one.group_time_ms for full in full_backups for one in full.shards)
    (of_default,) = (full for full in full_backups if full.tables[0].name == "default")
    assert of_default.transactions == {"default": True, ids["involved"]: True, ids["silent"]: False}
    with pytest.raises(PreconditionFailed, match="silent did not answer that backup"):
        total_at(archive, dumped_ms + 1)
    for time_ms in {max(dumped_ms, time_ms) + 1 for time_ms in [0, *times_ms]}:
        assert total_at(archive, time_ms, ["default", "involved", "idle"]) == 400


async def test_full_backup_waits_for_transactions_of_a_merged_shard(tmp_path):
    async def involve(t):
        t.put("k", "0")
        t.table("default").put(key, "0")

    async def has_merged():
        return "shard-1" not in (await cluster.admin._coordinators.state(all_tables=True)).shards

    async def awaited_by(table_id):
        return (await full_backup(cluster, tmp_path, table_id, ArchiveClock(SYSTEM_CLOCK))).transactions

    key = next(key for key in ACCOUNTS if shard_index(key.encode(), 2) == 1)  # in the source of the merge
    async with running(tmp_path / "c", nodes=1, backup_dir=None) as cluster:
        await cluster.create(2, 1)
        other = (await cluster.client.create_table("other", shards=1)).table_id
        await cluster.client.table("other").transact(involve)
        await cluster.order("/admin/tables/default/shards", num_shards=1)
        await until(has_merged)
        assert await awaited_by("default") == await awaited_by(other) == {"default": True, other: True}
        await cluster.client.drop_table("other")
        assert await awaited_by("default") == {}


@pytest.mark.parametrize(("skew_ms", "delay_ms"), [(0, 3_000), (-3_600_000, 0), (3_600_000, 0)])
async def test_full_backup_ends_after_its_transactions_despite_skew_or_delay(tmp_path, skew_ms, delay_ms):
    """A restore looks for their other parts only up to that time."""

    class Skewed(SystemClock):
        def wall_ms(self):
            return super().wall_ms() + skew_ms

    async def write(t):
        for key in ACCOUNTS:
            t.put(key, "100")

    async with running(tmp_path / "c", nodes=1, backup_dir=None) as cluster:
        await cluster.create(2, 1)
        clock = ArchiveClock(Skewed())
        clock.compare("coordinators", SYSTEM_CLOCK.wall_ms() - delay_ms)
        await cluster.client.transact(write)
        manifest = await full_backup(cluster, tmp_path, "default", clock)
        written_ms = max(shard.group_time_ms for shard in manifest.shards)
        assert written_ms - CLOCKS_DIFFER_MS < manifest.ended_ms < SYSTEM_CLOCK.wall_ms() + CLOCKS_DIFFER_MS
