"""Backups and archives keep the definitions of indexes, and restores build their entries."""

import json
from unittest import mock

import pytest
from flotta import BoundError, DuplicateError, IndexField, InvalidArgumentError
from flotta_coordinator.core.indexes.index_reports import IndexReports

from tests.harness.cluster.earlier_states import with_first_extraction
from tests.harness.cluster.whole_cluster import running
from tests.integration.backups.archive_steps import ARCHIVING, archived
from tests.integration.backups.backup_tables import done
from tests.integration.backups.restore_times import (
    named,
    newest_change_ms,
    quickly,  # noqa: F401 - a fixture
)

DAY_MS = 86_400_000
LATER_MS = 3_786_912_000_000


async def test_restored_table_has_the_indexes_of_its_time(tmp_path):
    async with running(tmp_path / "c", nodes=1, backup_dir=tmp_path / "b", of_admin=ARCHIVING) as cluster:
        await cluster.create(1, 1)
        await cluster.client.create_table("users")
        users = cluster.client.table("users", dict)
        await users.put_many({"a": {"n": 3}, "b": {}})
        await archived(cluster)
        await users.create_index("n", [IndexField("n", int, 2)], unique=True)
        await archived(cluster)
        await users.put("c", {"n": 1})
        until = named(await newest_change_ms(cluster, "users") + 1)
        await done(cluster, "/admin/backups", directory="saved", tables=["users"])
        await users.drop_index("n")
        await archived(cluster)

        request = {"directory": "saved", "names": {"users": "copy"}}
        refused = await cluster.web.post("/admin/restores", json=request | {"num_shards": 2})
        assert (refused.status_code, "the unique index n" in refused.text) == (400, True)

        for name, more in {"saved": {}, "archive": {"until": until}}.items():
            await done(cluster, "/admin/restores", directory=name, tables=["users"], names={"users": name}, **more)
            copy = cluster.client.table(name, dict)
            assert [entry.key async for entry in copy.index("n").scan()] == [b"c", b"b", b"a"]
            with pytest.raises(DuplicateError):
                await copy.put("d", {"n": 2})


async def test_restore_keeps_each_extraction_and_omits_a_build_that_may_fail(tmp_path):
    async with running(tmp_path / "c", nodes=1, backup_dir=tmp_path / "b", of_admin=ARCHIVING) as cluster:
        await cluster.create(1, 1)
        await cluster.client.create_table("users")
        users = cluster.client.table("users", dict)
        with with_first_extraction():
            await users.create_index("first", [IndexField("n", int)], strict=False)
        await users.create_index("first", [IndexField("n", int)], strict=False, exist_ok=True)
        await users.create_index("second", [IndexField("n", int)])
        await users.put_many({"a": {"n": 3}, "b": {"n": 3}, "c": {"n": 3.0}})
        with mock.patch.object(IndexReports, "finished_builds", return_value=()):
            await users.create_index("failing", [IndexField("n", int)], unique=True, wait=False)
            await archived(cluster)
            await users.put("e", {"n": 4})
            until = named(await newest_change_ms(cluster, "users") + 1)
            await done(cluster, "/admin/backups", directory="saved", tables=["users"])
            await archived(cluster)

        for name, more in {"saved": {}, "archive": {"until": until}}.items():
            await done(cluster, "/admin/restores", directory=name, tables=["users"], names={"users": name}, **more)
            copy = cluster.client.table(name, dict)
            assert [index.name for index in await copy.indexes()] == ["first", "second"]
            assert [entry.key async for entry in copy.index("first").invalid()] == [b"c"]
            assert await copy.index("first").count(3) == 2
            assert await copy.index("second").count(3) == 3
            with pytest.raises(InvalidArgumentError, match="does not fit index 'second'"):
                await copy.put("d", {"n": "3"})


async def test_restored_ledger_has_its_counters_expiry_times_and_sums(tmp_path):
    async with running(tmp_path / "c", nodes=1, backup_dir=tmp_path / "b", of_admin=ARCHIVING) as cluster:
        await cluster.create(1, 1)
        await cluster.client.create_table("ledger", shards=2, default_ttl_ms=DAY_MS)
        ledger = cluster.client.table("ledger")
        await ledger.create_index("cents", [IndexField("cents", int)], strict=False)
        await ledger.put("balance", "100", persist=True)
        await archived(cluster)

        async def charge(cents):
            async def write(t):
                t.add("balance", -cents, min=0)
                t.add("charges", 1, max=10)
                t.put(f"event:{cents}", json.dumps({"cents": cents}), expire_at=LATER_MS + cents)

            await ledger.transact(write)

        await charge(30)
        with pytest.raises(BoundError):
            await charge(71)
        await charge(45)
        charges_end_ms = (await ledger.get("charges")).expire_time_ms
        until = named(await newest_change_ms(cluster, "ledger") + 1)
        await done(cluster, "/admin/backups", directory="saved", tables=["ledger"])
        await archived(cluster)
        await charge(5)
        await archived(cluster)

        for name, more in {"saved": {}, "archive": {"until": until}}.items():
            await done(cluster, "/admin/restores", directory=name, tables=["ledger"], names={"ledger": name}, **more)
            copy = cluster.client.table(name)
            assert {entry.key: (entry.value, entry.expire_time_ms) async for entry in copy.scan()} == {
                b"balance": (b"25", 0),
                b"charges": (b"2", charges_end_ms),
                b"event:30": (b'{"cents": 30}', LATER_MS + 30),
                b"event:45": (b'{"cents": 45}', LATER_MS + 45),
            }
            assert await copy.index("cents").sum("cents") == 75
            await copy.put("new", "1")
            new = await copy.get("new")
            assert new.expire_time_ms - new.update_time_ms == DAY_MS
