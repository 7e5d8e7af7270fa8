"""Real coordinator processes: kill -9 of the leader and of all members."""

from __future__ import annotations

from pathlib import Path

from tests.harness.cluster.process_cluster import ProcessCluster, until
from tests.integration.coordinator.coordinator_harness import TOKEN, Client, join_nodes, report_leaders

SETTINGS = {
    "FLOTTA_COORDINATOR_ELECTION_TIMEOUT_MS": "500",
    "FLOTTA_TEST_COORDINATOR_RAFT_HEARTBEAT_MS": "100",
    # No due_changes: the nodes are the test's own words.
    "FLOTTA_TEST_COORDINATOR_SUSPECT_AFTER_MS": "600000",
    "FLOTTA_TEST_COORDINATOR_DEAD_AFTER_MS": "1200000",
}


async def test_map_survives_sigkill(tmp_path: Path) -> None:
    cluster = ProcessCluster(tmp_path, settings=SETTINGS)
    cluster.environment["KVDB_INTERNAL_GRPC_TOKEN"] = TOKEN
    names = [f"coordinator-{number}" for number in (1, 2, 3)]
    clients = {name: Client(f"127.0.0.1:{cluster.port(name)}") for name in names}
    try:
        await cluster.command("start", *names)
        leader = await until(cluster.coordinator_leader, "a coordinator leads")
        client = clients[leader]
        await join_nodes(client, 3)
        assert (await client.init(8, 3)).success
        await report_leaders(client)
        assert not (await client.init(9, 3)).success
        before = await client.map()

        cluster.kill(leader)
        others = [name for name in names if name != leader]
        successor = clients[await until(cluster.coordinator_leader, "another one leads")]
        assert await successor.map() == before
        nobody = f"127.0.0.1:{cluster.node_port}"
        assert (await successor.register("node-4", nobody)).map_version == before.map_version + 1
        before = await successor.map()

        async def gone() -> bool:
            return not any(map(cluster.alive, names))

        cluster.kill(*others)
        await until(gone, "all of them have ended")  # `start` leaves out who still runs
        await cluster.command("start", *names)
        await until(cluster.coordinator_leader, "a coordinator leads again")
        for name in names:
            assert await clients[name].map() == before
    finally:
        for client in clients.values():
            await client.close()
        await cluster.end()
