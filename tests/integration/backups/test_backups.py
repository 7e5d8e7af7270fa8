"""Backups of whole clusters and restores into other ones, everything in this process."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pytest
from flotta import AlreadyExistsError, AsyncClient, Entry, Put, VersionMismatchError
from flotta.models import Delete, Get

from tests.harness.cluster.whole_cluster import WholeCluster, running
from tests.harness.waiting import until


async def all_of(client: AsyncClient, keys: Iterable[str]) -> dict[str, Entry | None]:
    all_keys = list(keys)
    entries: dict[str, Entry | None] = {}
    for start in range(0, len(all_keys), 500):
        part = all_keys[start : start + 500]
        for key, entry in zip(part, await client.batch([Get(key) for key in part]), strict=True):
            assert entry is None or isinstance(entry, Entry), entry
            entries[key] = entry
    return entries


async def fill(client: AsyncClient, keys: list[str]) -> None:
    for start in range(0, len(keys), 250):
        puts = [Put(key, f"value of {key} " * (n % 50)) for n, key in enumerate(keys[start : start + 250])]
        assert all(isinstance(result, int) for result in await client.batch(puts))


KEYS = [f"key/{n}" for n in range(300)]
GONE = KEYS[::7]
SHORT = KEYS[1::7]


async def write_all(client: AsyncClient) -> None:
    await fill(client, KEYS)
    await fill(client, KEYS[::3])  # some have other versions, and were changed later than made
    await client.batch([Delete(key) for key in GONE])
    await client.batch([Put(key, "short", ttl_ms=3_600_000) for key in SHORT])
    await client.put("large", b"\x00\xff" * (1 << 20))


async def test_restore_into_a_different_cluster_size_preserves_every_key(tmp_path: Path) -> None:
    backups = tmp_path / "backups"
    async with running(tmp_path / "old", nodes=1, backup_dir=backups) as old:
        await old.create(4, 1)
        await write_all(old.client)
        before = await all_of(old.client, [*KEYS, "large"])
        over = await old.ended(await old.order("/admin/backups", directory="first"))
        assert (over["status"], over["steps_done"], over["steps_total"]) == ("DONE", 4, 4), over
        assert f"{sum(entry is not None for entry in before.values())} keys of 4 shards" in over["outcome"]
    async with running(tmp_path / "new", nodes=2, backup_dir=backups) as new:
        await until(new.takes_a_restore)
        await new.create(2, 1)  # as `flotta dev` does: they were never written to, so they are replaced
        live = await new.client.table("default").live()
        sizes = {"num_shards": 5, "replication_factor": 2}
        over = await new.ended(await new.order("/admin/restores", directory="first", **sizes))
        assert (over["status"], over["steps_done"], over["steps_total"]) == ("DONE", 8, 8), over
        shards = (await new.web.get("/admin/shards")).json()
        assert (len(shards), {len(shard["replicas"]) for shard in shards}) == (5, {2})
        assert await all_of(new.client, before) == before

        async def live_copy_is_whole() -> bool:
            return live == {key.encode(): entry.value for key, entry in before.items() if entry is not None}

        await until(live_copy_is_whole)

        async def old_ones_are_gone() -> bool:
            return {len(node.replicas) for node in new.nodes.values()} == {5}

        await until(old_ones_are_gone)
        newest = max(entry.version for entry in before.values() if entry is not None)
        kept = next(key for key, entry in before.items() if entry is not None and key != "large")
        entry = before[kept]
        assert entry is not None
        with pytest.raises(VersionMismatchError):
            await new.client.put(kept, "x", if_version=entry.version + 1)
        with pytest.raises(AlreadyExistsError):
            await new.client.put(kept, "x", if_absent=True)
        assert await new.client.put(kept, "x", if_version=entry.version) > newest
        assert await new.client.put(GONE[0], "x", if_absent=True) > newest + (1 << 32)
        refused = await new.web.post("/admin/restores", json={"directory": "first"})
        assert (refused.status_code, "already has shards" in refused.text) == (412, True)


async def test_backup_under_load_contains_all_previously_acknowledged_writes(tmp_path: Path) -> None:
    backups = tmp_path / "backups"
    keys = [f"k{n}" for n in range(12)]
    history: dict[str, list[int]] = {key: [] for key in keys}  # versions in the order they were acknowledged
    async with running(tmp_path / "old", nodes=3, backup_dir=backups) as old:
        await old.create(2, 3)

        async def write_on(mine: list[str]) -> None:
            while True:
                for key in mine:
                    history[key].append(await old.client.put(key, f"{key} {len(history[key])}"))
                    await asyncio.sleep(0.02)  # else the writers take the machine from the backup

        writers = [asyncio.create_task(write_on(keys[part::4])) for part in range(4)]

        async def written(least: int) -> bool:
            return all(len(versions) >= least for versions in history.values())

        await until(lambda: written(2))
        before = {key: len(versions) for key, versions in history.items()}
        over = await old.ended(await old.order("/admin/backups", directory="loaded"))
        assert over["status"] == "DONE", over
        for writer in writers:
            writer.cancel()
        await asyncio.gather(*writers, return_exceptions=True)
    async with running(tmp_path / "new", nodes=1, backup_dir=backups) as new:
        await until(new.takes_a_restore)
        over = await new.ended(await new.order("/admin/restores", directory="loaded", replication_factor=1))
        assert over["status"] == "DONE", over
        restored = await all_of(new.client, keys)
    for key, entry in restored.items():
        assert entry is not None
        number = int(entry.value.split()[1])
        assert number >= before[key] - 1, key
        if number < len(history[key]):  # else the backup has one whose acknowledgement the test did not wait for
            assert history[key][number] == entry.version


async def small_backup(folder: Path, backups: Path) -> None:
    async with running(folder, nodes=1, backup_dir=backups) as cluster:
        await cluster.create(2, 1)
        await fill(cluster.client, KEYS[:300])
        assert (await cluster.ended(await cluster.order("/admin/backups", directory="good")))["status"] == "DONE"


def without_heartbeats(found: dict[str, Any]) -> dict[str, Any]:
    return found | {"nodes": {name: node | {"last_heartbeat_ms": 0} for name, node in found["nodes"].items()}}


async def test_corrupt_backup_changes_nothing_and_intact_one_still_restores(tmp_path: Path) -> None:
    backups = tmp_path / "backups"
    await small_backup(tmp_path / "old", backups)
    good = {path.name: path.read_bytes() for path in (backups / "good").iterdir()}
    bad = backups / "bad"
    bad.mkdir()
    async with running(tmp_path / "new", nodes=1, backup_dir=backups) as new:
        await until(new.takes_a_restore)
        before = without_heartbeats(await new.map())
        for name in ("manifest.json", "shard-00001.rows"):
            for harm in (lambda raw: raw[:-20], lambda raw: raw[:99] + bytes([raw[99] ^ 1]) + raw[100:], None):
                for other, content in good.items():
                    (bad / other).write_bytes(content)
                if harm is None:
                    (bad / name).unlink()
                else:
                    (bad / name).write_bytes(harm(good[name]))
                answer = await new.web.post("/admin/restores", json={"directory": "bad"})
                if name == "manifest.json":
                    assert answer.status_code == (404 if harm is None else 412), answer.text
                else:
                    over = await new.ended(answer.json()["operation"])
                    assert over["status"] == "FAILED", over
                    assert f"is corrupt: {name}: " in over["outcome"], over
                    assert over["outcome"].endswith("; nothing was changed")
                assert without_heartbeats(await new.map()) == before
        over = await new.ended(await new.order("/admin/restores", directory="good"))
        assert over["status"] == "DONE", over
        assert None not in (await all_of(new.client, KEYS[:300])).values()


async def test_invalid_requests_are_refused(tmp_path: Path) -> None:
    backups = tmp_path / "backups"
    backups.mkdir()
    (backups / "taken").mkdir()
    (backups / "file").touch()
    async with running(tmp_path / "c", nodes=1, backup_dir=backups) as cluster:
        empty = await cluster.web.post("/admin/backups", json={"directory": "b"})
        assert (empty.status_code, "nothing to back up" in empty.text) == (412, True)
        await cluster.create(1, 1)
        for path, body, status, words in (
            ("backups", {"directory": "taken"}, 409, "already exists"),
            ("backups", {"directory": "file"}, 409, "already exists"),
            ("backups", {"directory": "file/b"}, 400, "Not a directory"),
            ("restores", {"directory": "file"}, 404, "file is not a directory"),
            ("restores", {"directory": "file/b"}, 404, "file/b is not a directory"),
            ("backups", {"directory": "../out"}, 400, "must be inside"),
            ("backups", {"directory": "/etc/x"}, 400, "must be inside"),
            ("backups", {"directory": "."}, 400, "must be inside"),
            ("backups", {"directory": "a\0b"}, 400, "is not a path"),
            ("backups", {"directory": ""}, 400, "directory: "),
            ("backups", {"directory": "x.partial"}, 400, "must not end in"),
            ("backups", {"directory": "b", "more": 1}, 400, "more: unknown field; /docs lists the fields"),
            ("backups", {}, 400, "directory: the field is missing"),
            ("restores", {"directory": "none"}, 404, "no complete backup"),
            ("restores", {"directory": "taken"}, 404, "no complete backup"),
            ("restores", {"directory": "taken", "num_shards": 0}, 400, "num_shards: "),
            ("restores", {"directory": "taken", "num_shards": 4097}, 400, "num_shards: "),
            ("restores", {"directory": "taken", "replication_factor": 17}, 400, "replication_factor: "),
        ):
            answer = await cluster.web.post(f"/admin/{path}", json=body)
            assert (answer.status_code, words in answer.text) == (status, True), (body, answer.text)
        tables = await cluster.web.get("/admin/archive/tables", params={"directory": "file"})
        assert (tables.status_code, "file is not a directory" in tables.text) == (404, True), tables.text
        assert (await cluster.web.get("/admin/ops")).json()["operations"] == []
        assert sorted(path.name for path in backups.iterdir()) == ["file", "taken"]


async def test_backups_require_a_backup_directory(tmp_path: Path) -> None:
    async with running(tmp_path / "c", nodes=0, backup_dir=None) as cluster:
        for path in ("backups", "restores"):
            answer = await cluster.web.post(f"/admin/{path}", json={"directory": "b"})
            assert (answer.status_code, "set backup_dir" in answer.text) == (412, True)


async def stuck_backup(cluster: WholeCluster) -> dict[str, Any]:
    begun = await cluster.order("/admin/backups", directory="stuck")

    async def reported() -> bool:
        return bool((await cluster.web.get(f"/admin/ops/{begun['id']}")).json()["steps_total"] == 2)

    await until(reported)
    return begun


async def test_cancelled_or_interrupted_backup_leaves_nothing_behind(tmp_path: Path) -> None:
    backups = tmp_path / "backups"
    async with running(tmp_path / "c", nodes=2, backup_dir=backups) as cluster:
        await cluster.create(2, 2)
        await cluster.nodes.pop("node-2").stop()  # without a quorum, no replica can do its read barrier
        begun = await stuck_backup(cluster)
        second = await cluster.web.post("/admin/backups", json={"directory": "other"})
        assert (second.status_code, "only one can run at a time" in second.text) == (412, True)
        cancel = f"/admin/ops/{begun['id']}/cancel"
        assert (await cluster.web.post(cancel)).status_code == 200
        assert (await cluster.web.post(cancel)).status_code == 412
        assert (await cluster.ended(begun))["status"] == "CANCELLED"

        async def clean() -> bool:
            return not any(backups.iterdir())

        await until(clean)
        begun = await stuck_backup(cluster)
        await cluster.stop_admin()
        await cluster.start_admin()
        over = await cluster.ended(begun)
        assert (over["status"], over["outcome"]) == ("FAILED", "the admin service that copied was stopped")
        assert not any(backups.iterdir())
