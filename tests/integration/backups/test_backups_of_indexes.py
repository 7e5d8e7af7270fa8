"""Backups and archives keep the definitions of indexes, and restores build their entries."""

from unittest import mock

import pytest
from flotta import DuplicateError, IndexField, InvalidArgumentError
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
