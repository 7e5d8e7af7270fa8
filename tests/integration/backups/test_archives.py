"""The archive of a real cluster matches its history exactly."""

from __future__ import annotations

import asyncio
import errno
import os
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from flotta_admin.backups.archiver import archiver, backup_schedule, following, rounds
from flotta_admin.cluster import presence
from flotta_backup.format.folder_modes import NewFile
from flotta_backup.stores.store import FolderStore
from flotta_runtime.rpc.map_watch import MapWatch
from flotta_storage.upkeep.leader_duties import LeaderDuties

from tests.harness.backups.made_archive import MadeArchive
from tests.harness.cluster.whole_cluster import running
from tests.harness.waiting import until
from tests.integration.backups.archive_steps import (
    ARCHIVING,
    Writer,
    archived,
    contents,
    quickly,  # noqa: F401 - a fixture
)
from tests.integration.backups.backup_commands import flotta


async def test_archive_matches_the_cluster_history_exactly(tmp_path: Path) -> None:
    async with running(tmp_path / "c", nodes=3, backup_dir=tmp_path / "b", of_admin=ARCHIVING) as cluster:
        await cluster.create(2, 3)
        await cluster.client.create_table("orders", shards=1, replicas=3)
        await archived(cluster)
        writer, orders = Writer(cluster), Writer(cluster, "orders")
        for n in range(12):
            await writer.put(f"k{n % 8}", f"value {n}")
            await orders.put(f"o{n % 7}", f"order {n}")
        for n in range(0, 8, 3):
            await writer.delete(f"k{n}")
        await orders.transfer("o1", "o2", "both")
        await archived(cluster)

        with mock.patch.object(LeaderDuties, "hand_over", return_value=0):  # as if it was killed
            await cluster.nodes.pop("node-1").stop()
        for n in range(8):
            await writer.put(f"k{n}", f"without a node {n}")
        await archived(cluster)

        with mock.patch.object(rounds.ArchiveRounds, "end"):  # as if it was killed
            await cluster.stop_admin()
        for n in range(8):
            await writer.put(f"k{n}", f"while nobody archives {n}")
        await cluster.start_admin()
        await writer.put("last", "value")
        found = await archived(cluster)
        assert (found["gaps"], found["problem"]) == ([], None)

        await cluster.client.drop_table("orders")
        await archived(cluster)
        archive = contents(cluster)
        assert archive.restored("default", first=True) == (writer.rows, writer.events)
        assert archive.restored("orders", first=True) == (orders.rows, orders.events)
        assert len(archive.fulls) <= 2  # the restarted archiver needed no other


class LateAfterMerge(MapWatch):
    """Learns of the end of a merge later than a full backup does, which asks the coordinators."""

    async def _take(self, delta):
        newer = self.current.with_delta(delta)
        if newer is not None and len(newer.shards) < len(self.current.shards):
            await asyncio.sleep(3 * backup_schedule.LOOK_S)
        return await super()._take(delta)


@pytest.mark.parametrize("watch", [MapWatch, LateAfterMerge])
async def test_merge_starts_a_full_backup_and_reports_the_gap(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, watch: type[MapWatch]
) -> None:
    monkeypatch.setattr(following, "MapWatch", watch)
    async with running(tmp_path / "c", nodes=1, backup_dir=tmp_path / "b", of_admin=ARCHIVING) as cluster:
        await cluster.create(2, 1)
        await archived(cluster)
        writer = Writer(cluster)
        for n in range(12):
            await writer.put(f"k{n}", f"value {n}")
        await archived(cluster)
        await cluster.order("/admin/tables/default/shards", num_shards=1)
        await archived(cluster, lambda found: bool(found["gaps"]))
        for n in range(12):
            await writer.put(f"k{n}", f"after the merge {n}")
        found = await archived(cluster)
        (gap,) = found["gaps"]
        assert (gap["table"], "split or merged" in gap["why"]) == ("default", True), gap
        assert gap["from_ms"] < gap["until_ms"] < found["until_ms"]
        archive = contents(cluster)
        assert archive.restored("default")[0] == writer.rows
        assert len(archive.fulls) == 2
        assert (0, 2) in {(one.shard_index, one.shard_count) for one in archive.behind}


async def test_lost_history_is_reported_and_triggers_a_full_backup(tmp_path: Path) -> None:
    small = {"history_bytes": 20_000}
    async with running(
        tmp_path / "c", nodes=1, backup_dir=tmp_path / "b", of_nodes=small, of_admin=ARCHIVING
    ) as cluster:
        await cluster.create(1, 1)
        writer = Writer(cluster)
        await writer.put("first", "value")
        await archived(cluster)
        await cluster.stop_admin()
        stopped_ms = time.time() * 1000
        for n in range(15):
            await writer.put(f"k{n % 5}", f"value {n} " * 400)
        await cluster.start_admin()
        found = await archived(cluster, lambda found: bool(found["gaps"]) and bool(found["gaps"][0]["until_ms"]))
        (gap,) = found["gaps"]
        assert (gap["table"], "the history of shard-0 begins after" in gap["why"]) == ("default", True), gap
        assert gap["from_ms"] <= stopped_ms
        assert (await cluster.client.get("k4")).update_time_ms < gap["until_ms"]  # the last write, by the node's clock
        await writer.put("last", "value")
        await archived(cluster)
        archive = contents(cluster)
        assert archive.restored("default")[0] == writer.rows
        with pytest.raises(AssertionError, match="has a gap"):
            archive.restored("default", first=True)
        shown = await flotta(cluster, "archive")
        assert shown["gaps"] == found["gaps"]


async def test_unwritable_archive_is_reported_and_resumes_later(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(archiver, "AGAIN_S", 0.2)
    monkeypatch.setattr(presence, "PERIOD_S", 0.2)
    folder = tmp_path / "b" / "archive"
    folder.parent.mkdir()
    folder.write_text("a file in the place of the folder")
    async with running(tmp_path / "c", nodes=1, backup_dir=tmp_path / "b", of_admin=ARCHIVING) as cluster:
        await cluster.create(1, 1)

        def reports(words: str) -> Callable[[], Awaitable[bool]]:
            async def is_reported() -> bool:
                found = (await cluster.web.get("/admin/cluster/findings")).json()["findings"]
                return any(one["kind"] == "archive-failing" and words in one["text"] for one in found)

            return is_reported

        await until(reports(f"the archive in {folder} does not work: its files cannot be accessed (Not a directory)"))
        assert (await cluster.web.get("/admin/archive")).status_code == 503
        assert list(await until(lambda: cluster.leader.store.state().archives)) == [str(folder)]
        assert "is still archiving" in await flotta(cluster, "archive", "--end", code=3)
        await cluster.client.put("key", "value")  # the cluster does not wait for it
        folder.unlink()
        folder.mkdir()
        foreign = MadeArchive(folder, [], cluster_id="another").end_round(1_000)
        await until(reports("it belongs to cluster another, but this is cluster "))
        assert "does not work: it belongs to cluster" in (await flotta(cluster, "archive", code=1))["problem"]
        foreign.unlink()
        found = await archived(cluster)
        assert found["problem"] is None
        assert contents(cluster).restored("default")[0].keys() == {b"key"}


async def test_archive_of_another_cluster_that_is_mounted_late_is_not_changed(tmp_path: Path) -> None:
    """Replacing a symbolic link is atomic, as a mount is."""
    folder = tmp_path / "b" / "archive"
    mount_point = tmp_path / "mount point"
    volume = tmp_path / "volume"
    for directory in (folder.parent, mount_point, volume):
        directory.mkdir()
    folder.symlink_to(mount_point)
    foreign = MadeArchive(volume, [], cluster_id="another").end_round(1_000)
    async with running(tmp_path / "c", nodes=1, backup_dir=tmp_path / "b", of_admin=ARCHIVING) as cluster:
        await cluster.create(1, 1)
        await archived(cluster)
        link = tmp_path / "link"
        link.symlink_to(volume)
        link.rename(folder)

        async def is_reported() -> bool:
            findings = (await cluster.web.get("/admin/cluster/findings")).json()["findings"]
            return any("it belongs to cluster another" in finding["text"] for finding in findings)

        await until(is_reported)
    assert os.listdir(volume) == [foreign.name]


async def test_without_the_setting_there_is_no_archive(tmp_path: Path) -> None:
    async with running(tmp_path / "c", nodes=0, backup_dir=tmp_path / "b") as cluster:
        answer = await cluster.web.get("/admin/archive")
        assert (answer.status_code, "set its archive" in answer.text) == (412, True)
        assert "set `archive` on the admin service" in await flotta(cluster, "archive", code=3)


async def test_failed_or_lost_full_backup_is_reported_and_retried(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backup_schedule, "LOOK_S", 0.1)
    is_full, make = True, FolderStore.new

    def new(store: FolderStore, name: str) -> NewFile:
        if is_full and name.startswith("full-"):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return make(store, name)

    monkeypatch.setattr(FolderStore, "new", new)
    async with running(tmp_path / "c", nodes=1, backup_dir=tmp_path / "b", of_admin=ARCHIVING) as cluster:
        await cluster.create(2, 1)
        writer = Writer(cluster)
        await writer.put("before", "value")
        found: dict[str, Any] = {}

        async def is_named() -> bool:
            found.update((await cluster.web.get("/admin/archive")).json())
            return "lacks a full backup: default: No space left on device" in (found["problem"] or "")

        await until(is_named)
        assert (found["from_ms"], found["waiting"]) == (None, ["default"])
        assert not list((tmp_path / "b" / "archive").glob("full-*"))
        is_full = False
        await writer.put("after", "value")
        assert (await archived(cluster))["problem"] is None
        assert contents(cluster).restored("default")[0] == writer.rows
        await flotta(cluster, "archive", "--full-backup", "--wait")
        assert len(contents(cluster).fulls) == 2
        listed = await flotta(cluster, "archive", "--tables", "--at", "1ms ago")
        assert listed["tables"] == [{"name": "default", "num_shards": 2, "problem": None}]

        (tmp_path / "b" / "archive").rename(tmp_path / "lost")  # at once, since the archiver keeps writing
        assert "has lost files of default" in (await archived(cluster))["problem"]
        assert contents(cluster).restored("default")[0] == writer.rows


async def test_restored_table_is_archived_once_complete(tmp_path: Path) -> None:
    async with running(tmp_path / "c", nodes=1, backup_dir=tmp_path / "b", of_admin=ARCHIVING) as cluster:
        await cluster.create(1, 1)
        writer = Writer(cluster)
        for n in range(8):
            await writer.put(f"k{n}", f"value {n}")
        assert (await cluster.ended(await cluster.order("/admin/backups", directory="all")))["status"] == "DONE"
        names = {"tables": ["default"], "names": {"default": "again"}}
        over = await cluster.ended(await cluster.order("/admin/restores", directory="all", **names))
        assert over["status"] == "DONE", over
        again = Writer(cluster, "again")
        await again.put("k0", "changed")
        await archived(cluster, lambda found: "again" in contents(cluster).tables)
        assert contents(cluster).restored("again")[0] == writer.rows | again.rows
