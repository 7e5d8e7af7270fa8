"""Backups and an archive that earlier releases wrote are restored completely.

Each has `k1` to `k10` in `default`, with the values `v1` to `v10`. In the archive, `orders` had 8 keys and was open
at `BEFORE`. Then it got 4 more, and was closed to clients without a token.
"""

import shutil
from pathlib import Path

import pytest
from flotta import FlottaError, InvalidArgumentError

from tests.harness.cluster.whole_cluster import running
from tests.harness.waiting import until
from tests.integration.backups.backup_commands import flotta

STORED = Path(__file__).parents[2] / "releases" / "backups"
BEFORE = "2026-12-26T05:55:30.672Z"


async def test_backups_of_earlier_releases_are_restored(tmp_path):
    shutil.copytree(STORED, tmp_path / "b")
    async with running(tmp_path / "c", nodes=1, backup_dir=tmp_path / "b") as cluster:
        await until(cluster.takes_a_restore)
        await cluster.create(1, 1)
        for number, (directory, table, keys, *until_time) in enumerate(
            [
                ("backup-4eb2140", "default", 10),
                ("backup-d6e888ce", "default", 10),
                ("backup-d6e888ce", "orders", 5),
                ("archive-2a5c5e84", "default", 10),
                ("archive-2a5c5e84", "orders", 8, "--until", BEFORE),
                ("archive-2a5c5e84", "orders", 12),
            ]
        ):
            name = f"copy-{number}"
            done = await flotta(cluster, "restore", directory, "--table", table, "--as", name, "--wait", *until_time)
            assert ("an earlier release wrote this part" in done["outcome"]) == directory.startswith("archive")
            if keys == 12:
                assert "app could use" in done["outcome"]
                with pytest.raises(FlottaError, match="token"):
                    await cluster.client.table(name).get("k1")
                await flotta(cluster, "credential", "grant", "anonymous", "read", "--table", name)
            rows = {entry.key: entry.value async for entry in cluster.client.table(name).scan()}
            assert rows == {b"k%d" % n: b"v%d" % n for n in range(1, keys + 1)}


@pytest.mark.filterwarnings("ignore:.*invalid row")
async def test_indexes_of_an_earlier_release_give_the_same_results(tmp_path):
    """Both tables have a whole number written as a float, which that release calls invalid. `trips` also has a job."""
    shutil.copytree(STORED, tmp_path / "b")
    async with running(tmp_path / "c", nodes=1, backup_dir=tmp_path / "b") as cluster:
        await until(cluster.takes_a_restore)
        await cluster.create(1, 1)
        await flotta(cluster, "restore", "indexes-c5e9f94c", "--wait")
        for table, name, found, invalid in [
            ("trips", "late", [b"{b}1", b"{a}1", b"{b}2"], [b"{a}2", b"{c}1"]),
            ("users", "badge", [b"2"], [b"1"]),
        ]:
            index = cluster.client.table(table).index(name)
            assert [entry.key async for entry in index.invalid()] == invalid
            with pytest.raises(InvalidArgumentError, match="could miss rows"):
                await index.scan().first()
            await cluster.client.table(table).delete_many(invalid)
            assert [entry.key async for entry in index.scan()] == found
            assert not (await index.info()).error
