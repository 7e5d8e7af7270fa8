"""Backups and archives keep the definitions of indexes, and restores build their entries."""

from unittest import mock

import pytest
from flotta import DuplicateError, IndexField
from flotta_admin.cluster.coordinator import CoordinatorClient
from flotta_proto.flotta.operator_pb2 import ListUnfinishedResponse
from test_archives import ARCHIVING, archived
from test_backups_of_tables import done
from test_restores_to_a_moment import named, newest_change_ms, quickly  # noqa: F401 - a fixture
from whole_cluster import running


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
        earlier = ListUnfinishedResponse(available=True, level=21)
        with mock.patch.object(CoordinatorClient, "unfinished", return_value=earlier):
            assert "the option indexes of users" in (await cluster.web.post("/admin/restores", json=request)).text

        for name, more in {"saved": {}, "archive": {"until": until}}.items():
            await done(cluster, "/admin/restores", directory=name, tables=["users"], names={"users": name}, **more)
            copy = cluster.client.table(name, dict)
            assert [entry.key async for entry in copy.index("n").scan()] == [b"c", b"b", b"a"]
            with pytest.raises(DuplicateError):
                await copy.put("d", {"n": 2})
