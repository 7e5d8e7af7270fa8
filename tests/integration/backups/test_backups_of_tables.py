"""Backups and restores of several tables: whole clusters, some of the tables, and into a cluster that is in use."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from typing import Any

import grpc.aio
import pytest
from flotta_admin.backups.saving import backup
from flotta_backup.format.files import read_manifest
from flotta_proto.flotta import kv_tables_pb2 as pb
from flotta_proto.kvdb import gateway_pb2 as kv

from tests.harness.backups.made_archive import MadeArchive, MadeTable
from tests.harness.cluster.whole_cluster import WholeCluster, running
from tests.harness.waiting import until
from tests.integration.backups.backup_commands import flotta
from tests.integration.backups.backup_tables import KEYS, Rows, create, done, fill, rows, sizes, tables


async def put(cluster: WholeCluster, table: str, key: bytes) -> int:
    async with tables(cluster) as stub:
        answer = await stub.Put(pb.PutRequest(table=table, put=kv.PutRequest(key=key, value=b"new")), timeout=20)
    assert answer.status.code == kv.Status.OK, answer.status
    return int(answer.version)


async def test_all_or_selected_tables_restore_alongside_existing_ones(tmp_path: Path) -> None:
    backups = tmp_path / "backups"
    async with running(tmp_path / "old", nodes=1, backup_dir=backups) as old:
        await old.create(2, 1)
        await create(old, "my orders", 3)
        await create(old, "empty", 1)
        ruled = {"read_only": True, "value_bytes_max": 100}
        assert (await old.web.patch("/admin/tables/empty", json=ruled)).status_code == 200
        await fill(old, "default", KEYS[:50])
        await fill(old, "my orders", KEYS)
        before = {name: await rows(old, name) for name in ("default", "my orders", "empty")}
        token = (await flotta(old, "credential", "create", "app"))["token"]
        await flotta(old, "credential", "grant", "app", "write", "--all-tables")
        assert "250 keys of 6 shards of 3 tables" in await done(old, "/admin/backups", directory="all")
        assert (
            "50 keys of 2 shards, " in (await flotta(old, "backup", "one", "--table", "default", "--wait"))["outcome"]
        )
        assert json.loads((backups / "one" / "manifest.json").read_text())["flotta_backup"] == 1
        refused = await old.web.post("/admin/backups", json={"directory": "none", "tables": ["never"]})
        assert (refused.status_code, "there is no table 'never'" in refused.text) == (404, True)
        report = await flotta(old, "check")
        assert (report["problems"], len(report["shards"])) == ([], 6)
        assert {shard["table"] for shard in report["shards"]} == set(before)
        assert not (await flotta(old, "check", str(backups / "all")))["problems"]
        await beside(old, before["my orders"])
        await flotta(old, "credential", "revoke", "app", "--table", "as it was")
        await flotta(old, "credential", "revoke", "anonymous", "--all-tables")
        await done(old, "/admin/backups", directory="closed")
        assert token not in (backups / "closed" / "manifest.json").read_text()
        assert "is from this cluster" in await flotta(old, "restore", "closed", "--credentials-only", code=3)
    newest = max(version for rows in before.values() for _, version in rows.values())
    async with running(tmp_path / "new", nodes=1, backup_dir=backups) as new:
        await until(new.takes_a_restore)
        outcome = await done(new, "/admin/restores", directory="all", num_shards=4)
        assert "250 keys of 6 shards into 8, my orders, empty among them" in outcome
        assert "lacks the credentials app; app had a grant on all tables" in outcome
        assert await sizes(new) == {"default": 4, "my orders": 3, "empty": 1}
        assert {name: await rows(new, name) for name in before} == before
        back = (await new.web.get("/admin/tables/empty")).json()
        assert {option: back[option] for option in ruled} == ruled
        assert (await new.web.patch("/admin/tables/empty", json={"read_only": False})).status_code == 200
        for name in before:
            assert await put(new, name, b"000") > newest
        await old_token_is_valid_again(new, token)


async def old_token_is_valid_again(cluster: WholeCluster, token: str) -> None:
    async def try_put(table: str, *metadata: tuple[str, str]) -> str:
        request = pb.PutRequest(table=table, put=kv.PutRequest(key=b"k", value=b"v"))
        async with tables(cluster) as stub:
            try:
                return kv.Status.Code.Name((await stub.Put(request, timeout=20, metadata=metadata)).status.code)
            except grpc.aio.AioRpcError as error:
                return str(error.code().name)

    async def is_as_before() -> bool:
        bearer = ("authorization", f"Bearer {token}")
        codes = [await try_put("my orders", bearer), await try_put("renamed", bearer), await try_put("my orders")]
        return codes == ["OK", "PERMISSION_DENIED", "PERMISSION_DENIED"]

    words = ("restore", "closed", "--table", "as it was", "--as", "renamed", "--shards", "1", "--credentials", "--wait")
    assert "; 2 credentials restored" in (await flotta(cluster, *words))["outcome"]
    await until(is_as_before)
    assert "would apply to renamed too" in await flotta(cluster, "restore", "closed", "--credentials-only", code=3)
    assert (await cluster.web.delete("/admin/tables/renamed")).status_code == 200
    await flotta(cluster, "credential", "drop", "app")
    again = await flotta(cluster, "restore", "closed", "--credentials-only", "--wait")
    assert again["outcome"].startswith("1 credential restored, but not app")
    assert [credential["name"] for credential in (await cluster.web.get("/admin/credentials")).json()] == ["anonymous"]


async def beside(cluster: WholeCluster, orders: Rows) -> None:
    """A table of the backup comes back under another name while the cluster is used; nothing else changes."""
    shard_counts = await sizes(cluster)
    whole = await cluster.web.post("/admin/restores", json={"directory": "all"})
    assert (whole.status_code, "already has shards" in whole.text) == (412, True)
    taken = await cluster.web.post("/admin/restores", json={"directory": "all", "tables": ["my orders"]})
    assert (taken.status_code, "'my orders' already" in taken.text) == (409, True)
    assert "--as needs exactly one table" in await flotta(cluster, "restore", "all", "--as", "x", code=2)
    assert await sizes(cluster) == shard_counts
    words = ("restore", "all", "--table", "my orders", "--as", "as it was", "--shards", "5", "--wait")
    assert (await flotta(cluster, *words))["status"] == "DONE"
    assert await sizes(cluster) == {**shard_counts, "as it was": 5}
    assert await rows(cluster, "as it was") == await rows(cluster, "my orders") == orders
    await done(cluster, "/admin/restores", directory="one", tables=["default"], names={"default": "default before"})
    assert await rows(cluster, "default before") == await rows(cluster, "default")


async def test_creating_and_dropping_tables_does_not_disturb_a_backup(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    backups, begun, resume = tmp_path / "backups", asyncio.Event(), asyncio.Event()

    async def slowly(*arguments: Any) -> Any:
        begun.set()
        await resume.wait()
        return await save_one(*arguments)

    save_one = backup._save
    monkeypatch.setattr(backup, "_save", slowly)
    async with running(tmp_path / "c", nodes=1, backup_dir=backups) as cluster:
        await cluster.create(1, 1)
        await create(cluster, "goes", 2)
        await fill(cluster, "default", KEYS)
        order = await cluster.order("/admin/backups", directory="b")
        await begun.wait()
        assert (await cluster.web.delete("/admin/tables/goes")).status_code == 200
        await create(cluster, "comes", 1)
        resume.set()
        over = await cluster.ended(order)
        assert (over["status"], over["steps_done"]) == ("DONE", 3), over
        assert over["outcome"].startswith("200 keys of 1 shards, ")
        assert over["outcome"].endswith("; without goes, dropped during the backup")
        assert not (await flotta(cluster, "check", str(backups / "b")))["problems"]


async def test_options_round_trip(tmp_path: Path) -> None:
    backups, table = tmp_path / "b", MadeTable("orders", "t10009")
    table.options = {"grow": True, "leader_zone": "without-nodes"}
    saved = MadeArchive(backups, [table]).save(1_000, 1_001).rename(backups / "saved")
    async with running(tmp_path / "c", nodes=1, backup_dir=backups) as cluster:
        await cluster.create(1, 1)
        await done(cluster, "/admin/restores", directory=saved.name)
        await done(cluster, "/admin/backups", directory="again")
    options = {one.name: one.options for one in read_manifest(backups / "again").tables}
    assert options == {"default": {}, "orders": {"grow": True, "leader_zone": "without-nodes"}}
