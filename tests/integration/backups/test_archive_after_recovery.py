"""The archive of a shard that is recovered unsafely."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from click.testing import CliRunner
from flotta_backup.pitr.coverage import ROLLED_BACK

from tests.harness.client.built_command_line import command_line
from tests.harness.cluster.whole_cluster import KEY, WholeCluster
from tests.harness.waiting import until
from tests.integration.backups.archive_steps import (
    ARCHIVING,
    archived,
    quickly,  # noqa: F401 - a fixture
)
from tests.integration.backups.backup_commands import flotta


async def recover(cluster: WholeCluster) -> bool:
    environ = {"FLOTTA_ADMIN": f"http://127.0.0.1:{cluster.admin.port}", "FLOTTA_ADMIN_API_KEY": KEY}
    runner = CliRunner(env=environ | {"FLOTTA_CONFIG": "", "XDG_CONFIG_HOME": str(cluster.folder)})
    arguments = ["recover", "--unsafe", "shard-0", "--wait"]
    ended = await asyncio.to_thread(runner.invoke, command_line(), arguments, "shard-0\n")
    return ended.exit_code == 0


def is_past_a_gap(archive: dict[str, Any]) -> bool:
    return any(gap["until_ms"] and gap["until_ms"] < archive["until_ms"] for gap in archive["gaps"])


async def test_lost_writes_stay_in_the_archive_and_leave_its_later_times(tmp_path: Path) -> None:
    cluster = WholeCluster(tmp_path / "c", tmp_path / "b")
    cluster.dead_after_ms = 2_000
    cluster.of_coordinator = {"recover_after_ms": 200}
    cluster.of_admin = ARCHIVING
    try:
        await cluster.start(3)
        await cluster.create(1, 3)
        await cluster.client.put("kept", "v")
        await archived(cluster)
        await cluster.nodes.pop("node-3").stop()
        await cluster.client.put("lost", "v")
        before_ms = (await archived(cluster))["until_ms"]

        for node_id in ("node-1", "node-2"):
            await cluster.nodes.pop(node_id).stop()
        await cluster.start_node("node-3")
        await until(lambda: recover(cluster))
        await cluster.client.put("new", "v")
        found = await archived(cluster, is_past_a_gap)
        assert [gap["why"] for gap in found["gaps"]] == [ROLLED_BACK]

        for name, until_ms, keys in (
            ("before", before_ms, [b"kept", b"lost"]),
            ("after", found["until_ms"], [b"kept", b"new"]),
        ):
            time = datetime.fromtimestamp(until_ms / 1000, UTC).isoformat(timespec="milliseconds")
            await flotta(
                cluster,
                "restore",
                "archive",
                "--until",
                time,
                "--table",
                "default",
                "--as",
                name,
                "--replicas",
                "1",
                "--wait",
            )
            assert sorted([entry.key async for entry in cluster.client.table(name).scan()]) == keys
    finally:
        await cluster.close()
