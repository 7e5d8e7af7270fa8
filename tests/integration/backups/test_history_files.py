"""With history files, watches and the archive lose nothing when all nodes restart."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path
from unittest import mock

import pytest
from flotta import CompactedError
from flotta_storage.upkeep.leader_duties import LeaderDuties

from tests.harness.cluster.whole_cluster import WholeCluster, running
from tests.harness.waiting import until
from tests.integration.backups.archive_steps import (
    ARCHIVING,
    Writer,
    archived,
    contents,
    quickly,  # noqa: F401 - a fixture
)


async def restart_all_nodes(cluster: WholeCluster) -> None:
    with mock.patch.object(LeaderDuties, "hand_over", return_value=0):
        await asyncio.gather(*(node.stop() for node in cluster.nodes.values()))
    await asyncio.gather(*(cluster.start_node(node_id) for node_id in cluster.nodes))


async def test_watch_and_archive_resume_after_all_nodes_restart(tmp_path: Path) -> None:
    of_nodes = {"history_disk_bytes": "16MiB", "history_bytes": 20_000}
    async with running(
        tmp_path / "c", nodes=3, backup_dir=tmp_path / "b", of_nodes=of_nodes, of_admin=ARCHIVING
    ) as cluster:
        await cluster.create(2, 3)
        await archived(cluster)
        async with cluster.client.watch() as watch:
            token = watch.token
        await cluster.stop_admin()
        writer = Writer(cluster)
        for number in range(30):  # much more than fits in memory
            await writer.put(f"k{number % 7}", f"value {number} " * 1_000)
        await writer.delete("k1")
        await restart_all_nodes(cluster)
        await writer.put("k2", "after the restart")
        await cluster.start_admin()

        delivered: dict[bytes, list[bytes | None]] = {}
        async with asyncio.timeout(60), cluster.client.watch(after=token) as watch:
            for _ in range(32):
                for key, value in (await anext(watch)).rows:
                    delivered.setdefault(key, []).append(value)
        assert delivered == {key: [event.value for event in events] for key, events in writer.events.items()}
        assert (await archived(cluster))["gaps"] == []
        assert contents(cluster).restored("default", first=True) == (writer.rows, writer.events)

        async def files_are_gone() -> bool:
            return not any(os.listdir(tmp_path / "c" / node_id / "history") for node_id in cluster.nodes)

        assert not await files_are_gone()
        cluster.of_nodes = {}
        await restart_all_nodes(cluster)
        await until(files_are_gone)
        with pytest.raises(CompactedError):
            async with asyncio.timeout(60), cluster.client.watch(after=token) as watch:
                await anext(watch)
