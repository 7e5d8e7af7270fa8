"""Two of four nodes are lost under load. Shards without a quorum are recovered from their survivors, and are fully
replicated once a node returns. Its stale replicas do no harm.
"""

from __future__ import annotations

import json
from collections import Counter
from pathlib import Path
from typing import Any

from flotta_cluster.hashing import shard_index
from flotta_proto.kvdb import gateway_pb2

from tests.harness.client.command_line import Operator
from tests.harness.cluster.load import Load, acks_grow, key_of_each_shard, under_load
from tests.harness.cluster.process_cluster import QUICK_PLANS, Client, ProcessCluster, replicas_equal, running, until

SHARDS = 4
OK = gateway_pb2.Status.OK
HASTE = {
    **QUICK_PLANS,
    "FLOTTA_TEST_COORDINATOR_SUSPECT_AFTER_MS": "2000",
    "FLOTTA_TEST_COORDINATOR_DEAD_AFTER_MS": "3000",
    "FLOTTA_COORDINATOR_RECOVER_AFTER_MS": "200",
    "FLOTTA_COORDINATOR_REPLACE_AFTER_MS": "200",
    "FLOTTA_COORDINATOR_SETTLE_MS": "1000",
}
KEYS = key_of_each_shard("a", SHARDS) + key_of_each_shard("b", SHARDS)
LOST = {"node-1", "node-2"}


async def spread(cluster: ProcessCluster) -> dict[str, Any] | None:
    """Every node holds as much as any other, so each lacks one shard."""
    shards = await placed(cluster) or {}
    held = Counter(node for shard in shards.values() for node in shard["replicas"])
    return shards if len(held) == 4 and len(set(held.values())) == 1 else None


async def placed(cluster: ProcessCluster) -> dict[str, Any] | None:
    shards = await cluster.shards()
    return shards if all(shard["config_state"] == "STABLE" and shard["leader"] for shard in shards.values()) else None


async def whole(cluster: ProcessCluster) -> bool:
    shards = await placed(cluster) or {}
    return bool(shards) and all(len(set(shard["replicas"]) - cluster.gone) == 3 for shard in shards.values())


async def test_shards_recover_fully_after_quorum_loss(tmp_path: Path) -> None:
    async with running(tmp_path, coordinators=1, nodes=4, shards=SHARDS, gateways=1, settings=HASTE) as cluster:
        operator = Operator(cluster, tmp_path / "config.toml")
        shards: dict[str, Any] = await until(lambda: spread(cluster), "all shards are spread over the nodes")
        stuck = {name for name, shard in shards.items() if len(LOST & set(shard["replicas"])) == 2}
        assert 0 < len(stuck) < SHARDS
        quiet = [key for key in KEYS if f"shard-{shard_index(key, SHARDS)}" in stuck]
        load = Load([cluster.gateway_address(1)], [key for key in KEYS if key not in quiet])
        client = Client(cluster.gateway_address(1))
        versions = {key: (await client.put(key, b"before " + key, timeout=20)).version for key in quiet}
        assert all(versions.values())
        await replicas_equal(cluster)  # so that the survivors have everything, and nothing has to be lost
        assert "has a leader" in await operator.run("recover", "--unsafe", "shard-0", "--yes", code=3)
        async with under_load(load):
            await acks_grow(load, load.keys)
            cluster.kill(*LOST)
            cluster.gone |= LOST

            async def may_be_recovered() -> bool:
                for shard in stuck:
                    status, body = await cluster.admin("POST", f"/admin/shards/{shard}/recover", {"dry_run": True})
                    if status != 200:
                        raise RuntimeError(body["message"])
                return True

            await until(may_be_recovered, "the nodes are DEAD for long enough")
            named = [word for node in sorted(LOST) for word in ("--node", node)]
            ended = json.loads(await operator.run("recover", "--unsafe", *named, "--yes", "--wait", "--json"))
            assert {recovery["shard_id"] for recovery in ended} == stuck
            assert {recovery["operation"]["status"] for recovery in ended} == {"DONE"}, ended
            for key in quiet:
                response = await client.get(key, timeout=20)
                assert (response.kv.value, response.kv.version) == (b"before " + key, versions[key])
                written = await client.put(key, b"after", timeout=20)
                assert written.status.code == OK and written.version > versions[key]
            await acks_grow(load, load.keys)
            await cluster.command("start", "node-1")
            cluster.gone.discard("node-1")
            await until(lambda: whole(cluster), "every shard has three replicas again", 90)
            await acks_grow(load, load.keys)
        _, answer = await cluster.admin("GET", "/admin/decisions?limit=1000")
        sentences = [decision["reason"] for decision in answer["decisions"] if decision["kind"] == "shard-recovered"]
        print("\n".join(sentences))
        assert len(sentences) == len(stuck) and all("acknowledged ones included" in sentence for sentence in sentences)
        await load.verify(cluster.gateway_address(1))
        for key in quiet:
            assert (await client.get(key, timeout=20)).kv.value == b"after"
        await client.close()
        await replicas_equal(cluster)
