"""/admin/tables on a whole cluster, and while the coordinators have no leader."""

from __future__ import annotations

from pathlib import Path
from urllib.parse import quote

import httpx

from tests.harness.cluster.whole_cluster import WholeCluster, running
from tests.harness.waiting import until
from tests.integration.admin.admin_support import Cluster, admin, client

ODD = "order lines: 100% ü?#&"
SIZES = {"num_shards": 2, "replication_factor": 3}


def at(name: str, more: str = "") -> str:
    return f"/admin/tables/{quote(name, safe='')}{more}"


async def names(web: httpx.AsyncClient) -> list[str]:
    return [table["name"] for table in (await web.get("/admin/tables")).json()]


async def test_a_table_is_created_read_changed_and_dropped(tmp_path: Path) -> None:
    async with running(tmp_path, nodes=3, backup_dir=None) as cluster:
        web = cluster.web
        assert await names(web) == []
        await cluster.create(2, 3)
        answer = await web.post("/admin/tables", json={"name": ODD, **SIZES})
        assert answer.status_code == 201, answer.text
        table = answer.json()
        assert table == {
            "name": ODD,
            "table_id": table["table_id"],
            **SIZES,
            "read_only": False,
            "value_bytes_max": 0,
            "tags": False,
            "mirror": False,
            "grow": False,
            "leader_zone": "",
            "default_ttl_ms": 0,
        }
        assert await names(web) == ["default", ODD]

        shown = (await web.get(at(ODD))).json()
        assert {name: shown[name] for name in table} == table
        assert [one["id"] for one in shown["shards"]] == [f"{table['table_id']}-{index}" for index in (0, 1)]
        for shard in shown["shards"]:
            assert (len(shard["replicas"]), shard["epoch"], shard["state"]) == (3, 1, "STABLE")
            assert shard["leader"] in shard["replicas"]
        await of_default_alone(cluster)
        await refusals(web)
        ruled = await web.patch(at(ODD), json={"read_only": True, "value_bytes_max": 100})
        assert (ruled.status_code, ruled.json()) == (200, table | {"read_only": True, "value_bytes_max": 100})
        assert (await web.patch(at(ODD), json={"read_only": False})).json()["value_bytes_max"] == 100

        dropped = await web.delete(at(ODD))
        assert (dropped.status_code, dropped.json()["table_id"]) == (200, table["table_id"])
        assert await names(web) == ["default"]
        for answer in (await web.get(at(ODD)), await web.delete(at(ODD))):
            assert (answer.status_code, answer.json()["message"]) == (404, f"Table not found: {ODD}")
        again = await web.post("/admin/tables", json={"name": ODD, **SIZES})
        assert (again.status_code, again.json()["table_id"] != table["table_id"]) == (201, True)
        await orders(cluster)


async def of_default_alone(cluster: WholeCluster) -> None:
    """KvDB's clients see `default` as before."""
    shards = {"shard-0", "shard-1"}
    assert {shard["shard_id"] for shard in (await cluster.web.get("/admin/shards")).json()} == shards
    of_all = (await cluster.web.get("/admin/shards", params={"all_tables": "true"})).json()
    assert len(of_all) == 4 and shards < {shard["shard_id"] for shard in of_all}
    assert set((await cluster.map())["shards"]) == shards
    assert (await cluster.web.get("/admin/cluster/summary")).json()["total_shards"] == 2


async def orders(cluster: WholeCluster) -> None:
    """Orders about shards and their numbers work for any table."""
    web = cluster.web
    for path, body, key, value in (
        ("/replication-factor", {"replication_factor": 2}, "replication_factor", 2),
        ("/shards", {"num_shards": 4}, "num_shards", 4),
    ):
        assert ODD in (await cluster.order(at(ODD, path), **body))["text"]

        async def changed(key: str = key, value: int = value) -> bool:
            return bool((await web.get(at(ODD))).json()[key] == value)

        await until(changed)
        assert (await web.get(at("default"))).json()[key] == {"replication_factor": 3, "num_shards": 2}[key]
    shard = (await web.get(at(ODD))).json()["shards"][0]
    other = next(node_id for node_id in shard["replicas"] if node_id != shard["leader"])
    answer = await web.post(f"/admin/shards/{shard['id']}/leader", content=other)
    assert (answer.status_code, answer.json()["shard_id"]) == (200, shard["id"]), answer.text

    async def led() -> bool:
        return bool((await web.get(f"/admin/shards/{shard['id']}")).json()["leader"] == other)

    await until(led)


async def refusals(web: httpx.AsyncClient) -> None:
    before = await names(web)
    for method, path, body, status, words in (
        ("POST", "/admin/tables", {"name": ODD}, 409, "already exists"),
        ("POST", "/admin/tables", {"name": "default"}, 409, "name: table 'default' already exists"),
        ("POST", "/admin/tables", {"name": "a/b"}, 400, "name must be printable text without '/'"),
        ("POST", "/admin/tables", {"name": ""}, 400, "name must not be empty"),
        ("POST", "/admin/tables", {}, 400, "name: the field is missing"),
        ("POST", "/admin/tables", {"name": "t", "num_shards": 4097}, 400, "num_shards must be between 1 and 4096"),
        ("POST", "/admin/tables", {"name": "t", "replication_factor": 0}, 400, "replication_factor: "),
        ("POST", "/admin/tables", {"name": "t", "ttl": 1}, 400, "ttl: unknown field; /docs lists the fields"),
        ("PATCH", at(ODD), {"value_bytes_max": (16 << 20) + 1}, 400, "value_bytes_max: "),
        ("PATCH", at(ODD), {"read_only": "yes"}, 400, "read_only: "),
        ("PATCH", at("never"), {"read_only": True}, 404, "there is no table 'never'"),
        ("DELETE", at("default"), None, 412, "default cannot be dropped"),
        ("DELETE", at("never"), None, 404, "Table not found: never"),
        ("POST", at("never", "/shards"), {"num_shards": 2}, 404, "table: there is no table 'never'"),
        ("POST", at("never", "/replication-factor"), {"replication_factor": 2}, 404, "there is no table 'never'"),
        ("POST", at(ODD, "/replication-factor"), {"replication_factor": 17}, 400, "between 1 and 16"),
    ):
        answer = await web.request(method, path, json=body)
        assert (answer.status_code, words in answer.json()["message"]) == (status, True), (path, body, answer.text)
    assert await names(web) == before


async def test_without_a_leader_there_is_no_answer(cluster: Cluster) -> None:
    cluster.follow(-1)
    async with admin(cluster.addresses, request_timeout_ms=200) as service, client(service) as web:
        for path in ("/admin/tables", "/admin/tables/t"):
            answer = await web.get(path)
            assert (answer.status_code, answer.json()["error"]) == (503, "UNAVAILABLE")
