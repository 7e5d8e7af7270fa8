"""A real cluster heals and rebalances itself under load while nodes die, join and leave.

Every test prints its timeline, what it did and every decision with the coordinator's reason, and ends with all replicas
equal and every acknowledged write present.
"""

from __future__ import annotations

import re
import time
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.harness.cluster.load import PATIENT_S, Load, acks_grow, key_of_each_shard, under_load
from tests.harness.cluster.process_cluster import (
    QUICK_PLANS,
    ProcessCluster,
    operation_ends,
    replicas_equal,
    running,
    until,
)

SHARDS = 3
HASTE = {
    **QUICK_PLANS,
    "FLOTTA_TEST_COORDINATOR_SUSPECT_AFTER_MS": "2000",
    "FLOTTA_TEST_COORDINATOR_DEAD_AFTER_MS": "3000",
    "FLOTTA_COORDINATOR_REPLACE_AFTER_MS": "200",
    "FLOTTA_COORDINATOR_SETTLE_MS": "1000",
}


@dataclass
class Scene:
    """A cluster with a planner in a hurry, a load for it, and what the test did to it, and when."""

    cluster: ProcessCluster
    load: Load
    deeds: list[tuple[float, float, str]] = field(default_factory=list)

    def note(self, deed: str) -> None:
        self.deeds.append((time.time() * 1000, time.monotonic(), deed))

    async def print_timeline(self) -> None:
        """Print the timeline: deeds and decisions, in ms since the first decision."""
        decisions_made = await decisions(self.cluster)
        lines = [(decision["time_ms"], f"{decision['kind']:<20} {decision['reason']}") for decision in decisions_made]
        for at_ms, moment, deed in self.deeds:
            silence = self.load.gap_after(moment, self.load.keys)
            lines.append((at_ms, f"{'(the test)':<20} {deed}; longest silence of a writer then: {silence:.2f} s"))
        for at_ms, line in sorted(lines):
            print(f"{at_ms - decisions_made[0]['time_ms']:>8.0f} ms  {line}")

    async def finish(self) -> None:
        await self.print_timeline()
        checked = await self.load.verify(self.cluster.gateway_address(1))
        await replicas_equal(self.cluster)
        print(f"{self.load.total()} acknowledged writes, {checked} keys read back, none lost")
        print(f"calls that were not acknowledged: {len(self.load.failures)} {self.load.failures[:3]}")


@asynccontextmanager
async def hasty(folder: Path, nodes: int, zones: str = "local", coordinators: int = 1) -> AsyncIterator[Scene]:
    """Several coordinators only where one of them dies: one alone need not wait to be elected."""
    settings = {**HASTE, "ZONES": zones}
    async with running(
        folder, coordinators=coordinators, nodes=nodes, shards=SHARDS, gateways=1, settings=settings
    ) as cluster:
        yield Scene(cluster, Load([cluster.gateway_address()], key_of_each_shard("key", SHARDS), timeout_s=PATIENT_S))


async def decisions(cluster: ProcessCluster, **query: str) -> list[dict[str, Any]]:
    words = "&".join(f"{name}={value}" for name, value in {"limit": "1000", **query}.items())
    status, body = await cluster.admin("GET", f"/admin/decisions?{words}")
    assert status == 200, body
    decided: list[dict[str, Any]] = body["decisions"]
    return decided


async def at_rest(cluster: ProcessCluster) -> dict[str, Any] | None:
    shards = await cluster.shards()
    return shards if all(shard["config_state"] == "STABLE" and shard["leader"] for shard in shards.values()) else None


async def spread(cluster: ProcessCluster) -> dict[str, Any] | None:
    """At rest, every node holding and leading as much as any other, or one more."""
    shards = await at_rest(cluster)
    if shards is None:
        return None
    nodes = [f"node-{n + 1}" for n in range(cluster.nodes) if f"node-{n + 1}" not in cluster.gone]
    held = Counter(node for shard in shards.values() for node in shard["replicas"])
    leads = Counter(shard["leader"] for shard in shards.values())
    level = all(
        max(counts[node] for node in nodes) - min(counts[node] for node in nodes) <= 1 for counts in (held, leads)
    )
    return shards if level and set(held) <= set(nodes) else None


async def whole_without(cluster: ProcessCluster, victim: str) -> bool:
    shards = await at_rest(cluster)
    return shards is not None and all(
        len(set(shard["replicas"]) - {victim}) == 3 and shard["leader"] != victim for shard in shards.values()
    )


async def share_of(cluster: ProcessCluster, node_id: str) -> bool:
    """Replicas and leaderships are spread over all nodes, this one too."""
    shards = await spread(cluster)
    return shards is not None and any(node_id in shard["replicas"] for shard in shards.values())


async def moves_after(cluster: ProcessCluster, number: int) -> list[dict[str, Any]]:
    return [decision for decision in await decisions(cluster, after=str(number)) if decision["kind"] == "shard-move"]


async def test_replicas_spread_across_zones_and_survive_a_zone_outage(tmp_path: Path) -> None:
    """Each node is in the zone that it says, whatever the bootstrap registers."""
    zones = {"node-1": "east", "node-2": "west", "node-3": "north", "node-4": "east"}
    async with hasty(tmp_path, 4, zones="east,west,north") as scene:
        cluster, load = scene.cluster, scene.load

        async def one_a_zone() -> bool:
            shards = await at_rest(cluster) or {}
            return bool(shards) and all(
                {zones[n] for n in shard["replicas"]} == set(zones.values()) for shard in shards.values()
            )

        await until(one_a_zone, "every shard has a replica in each zone")
        _, nodes = await cluster.admin("GET", "/admin/nodes")
        assert {node["node_id"]: node["zone"] for node in nodes} == zones
        assert await moves_after(cluster, 0) == [], "they were not put there to begin with"
        async with under_load(load):
            await acks_grow(load, load.keys)
            known = (await decisions(cluster))[-1]["number"]
            scene.note("kills node-2, all there is of zone west")
            cluster.kill("node-2")
            cluster.gone.add("node-2")
            await until(lambda: whole_without(cluster, "node-2"), "every shard has three replicas without node-2", 60)
            _, explanation = await cluster.admin("GET", "/admin/shards/shard-1/explain")
            assert explanation["health"] == "HEALTHY", explanation
            await acks_grow(load, load.keys)
        every = set(await cluster.shards())
        stands_in = (
            r"node-2 \(zone west\) is DEAD for .*, so shard-\d gets a replica on node-[14] \(zone east\) in its place"
        )
        assert every == {
            move["subject"] for move in await moves_after(cluster, known) if re.match(stands_in, move["reason"])
        }
        known = (await decisions(cluster))[-1]["number"]
        cluster.gone.clear()
        async with under_load(load):
            scene.note("starts node-2 again")
            await cluster.command("start", "node-2")
            await until(one_a_zone, "every shard has a replica in each zone again", 60)
            await acks_grow(load, load.keys)
        goes_back = (
            r"shard-\d has replicas that share a zone: the one on node-[14] \(zone east\) moves to node-2 \(zone west\)"
        )
        assert every == {
            move["subject"] for move in await moves_after(cluster, known) if re.match(goes_back, move["reason"])
        }
        await scene.finish()


async def test_new_node_gets_replicas_and_drain_survives_coordinator_loss(tmp_path: Path) -> None:
    """Afterwards the replication factor goes down and up again."""
    async with hasty(tmp_path, 3, coordinators=3) as scene:
        cluster, load = scene.cluster, scene.load
        async with under_load(load):
            await acks_grow(load, load.keys)
            scene.note("adds a node")
            added = await cluster.add_node()
            await until(lambda: share_of(cluster, added), f"{added} has its share", 60)
            scene.note(f"sees that {added} holds and leads as much as the others, or one less or more; drains node-1")
            order = await cluster.admin("POST", "/admin/nodes/node-1/drain")
            leader = await until(cluster.coordinator_leader, "a coordinator leads")
            scene.note(f"kills {leader}, which leads the coordinators")
            cluster.kill(leader)  # another one continues the drain
            over = await operation_ends(cluster, order)
            scene.note("sees that the drain is done")
            assert (over["status"], over["steps_done"]) == ("DONE", over["steps_total"]), over
            assert all("node-1" not in shard["replicas"] for shard in (await cluster.shards()).values())
            await acks_grow(load, load.keys)
            status, twice = await cluster.admin("POST", f"/admin/ops/{over['id']}/cancel")
            assert status == 412 and "has already finished" in twice["message"]
            _, body = await cluster.admin("DELETE", "/admin/nodes/node-1")
            assert body["message"] == "node-1 is removed"
            cluster.kill("node-1")
            cluster.gone.add("node-1")
            await acks_grow(load, load.keys)
            for replication_factor in (2, 3):
                scene.note(f"wants {replication_factor} replicas of each shard")
                order = await cluster.admin(
                    "POST", "/admin/cluster/replication-factor", {"replication_factor": replication_factor}
                )
                over = await operation_ends(cluster, order)
                assert over["outcome"] == f"every shard of default has {replication_factor} replicas"
                assert {len(shard["replicas"]) for shard in (await cluster.shards()).values()} == {replication_factor}
                await acks_grow(load, load.keys)
        await scene.finish()
        assert load.failures == []
