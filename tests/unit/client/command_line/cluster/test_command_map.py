"""The verbs that show the shard map: `cluster`, `nodes`, `shards`, `watch-map`, and completion from it."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from flotta.command_line.map_changes import MapChange, changes
from flotta_cluster.shard_map import ShardMap
from flotta_proto.kvdb import coordinator_pb2 as cp

from tests.harness.client.built_command_line import command_line, run_main
from tests.harness.gateway.fake_cluster import FakeCluster
from tests.harness.waiting import until

pytestmark = pytest.mark.slow

UNREACHABLE = "127.0.0.1:1"
Run = Callable[..., Awaitable[Any]]


@pytest.fixture
async def cluster() -> AsyncIterator[FakeCluster]:
    cluster = await FakeCluster().start(nodes=3, shards=4)
    cluster.state.nodes["node-2"].status = cp.SUSPECT
    cluster.state.shards["shard-3"].replicas[:] = ["node-1", "node-3"]
    yield cluster
    await cluster.stop()


@pytest.fixture
def environ(cluster: FakeCluster, tmp_path: Path) -> dict[str, str]:
    address = cluster.coordinator.address
    return {"FLOTTA_COORDINATORS": address, "FLOTTA_DATA": str(tmp_path), "XDG_CONFIG_HOME": str(tmp_path)}


@pytest.fixture
def flotta_cli(environ: dict[str, str]) -> Run:
    async def run(*arguments: str) -> Any:
        return await asyncio.to_thread(CliRunner(env=environ).invoke, command_line(), list(arguments))

    return run


async def test_cluster_prints_counts(flotta_cli: Run, cluster: FakeCluster) -> None:
    facts = json.loads((await flotta_cli("cluster", "--json")).stdout)
    assert facts == {
        "cluster_id": "fake",
        "map_version": 5,
        "num_shards": 4,
        "replication_factor": 3,
        "nodes": {"ALIVE": 2, "SUSPECT": 1},
        "shards": {"STABLE": 4},
        "shards_without_leader": 0,
        "coordinators": {cluster.coordinator.address: "leader"},
        "problems": [
            "node node-2 is SUSPECT and holds 3 replicas: check its log, then restart it with its data directory",
            "shard-3 has fewer than 3 replicas: 2; see `flotta why shard-3`",
        ],
        "remarks": [],
    }
    shown = await flotta_cli("cluster")
    assert shown.exit_code == 0
    assert "ALIVE 2, SUSPECT 1" in shown.stdout


async def test_nodes_and_shards_as_tables_and_json(flotta_cli: Run) -> None:
    nodes = (await flotta_cli("nodes")).stdout.splitlines()
    assert [line.split()[0] for line in nodes] == ["node", "node-1", "node-2", "node-3"]
    assert nodes[2].split()[2:] == ["SUSPECT", "1", "3", "unknown"]
    assert [node["status"] for node in json.loads((await flotta_cli("nodes", "--json")).stdout)] == [
        *("ALIVE", "SUSPECT", "ALIVE"),
    ]
    assert len((await flotta_cli("shards")).stdout.splitlines()) == 5
    on_two = json.loads((await flotta_cli("shards", "--node", "node-2", "--json")).stdout)
    assert [shard["shard_id"] for shard in on_two] == ["shard-0", "shard-1", "shard-2"]
    unknown = await flotta_cli("shards", "--node", "node-9")
    assert (unknown.exit_code, unknown.stdout) == (1, "")
    assert "flotta nodes" in unknown.stderr


@pytest.mark.parametrize("command", ["cluster", "nodes", "shards", "watch-map"])
async def test_unreachable_coordinator_error_gives_advice(flotta_cli: Run, command: str) -> None:
    ended = await flotta_cli(command, "--coordinators", UNREACHABLE)
    assert ended.exit_code == 4
    assert UNREACHABLE in ended.stderr
    assert "from --coordinators" in ended.stderr
    assert "flotta dev" in ended.stderr


@pytest.fixture
async def both(cluster: FakeCluster) -> AsyncIterator[tuple[str, str]]:
    """The coordinators of two clusters, of which the other one has the newer map; and the sentence about them."""
    other = await FakeCluster().start(nodes=1, shards=1)
    other.state.cluster_id, other.state.map_version = "another", 1000
    foreign = other.coordinator.address
    reason = f"{foreign} belongs to cluster another, the other coordinators to cluster fake: correct the list"
    yield f"{cluster.coordinator.address},{foreign}", reason
    await other.stop()


@pytest.mark.parametrize("command", ["cluster", "nodes", "shards", "watch-map"])
async def test_coordinators_of_two_clusters_are_refused(flotta_cli: Run, both: tuple[str, str], command: str) -> None:
    ended = await flotta_cli(command, "--coordinators", both[0])
    assert (ended.exit_code, ended.stdout) == (2, "")
    assert f"--coordinators: {both[1]}" in ended.stderr


async def test_status_shows_one_of_two_clusters_and_says_so(flotta_cli: Run, both: tuple[str, str]) -> None:
    ended = await flotta_cli("status", "--gateway", UNREACHABLE, "--coordinators", both[0], "--json")
    document = json.loads(ended.stdout)
    assert ended.exit_code == 1
    assert document["problems"][0] == both[1]
    assert (document["cluster_id"], document["map_version"], len(document["nodes"])) == ("fake", 5, 3)
    assert len(document["coordinators"]) == 2


async def test_changes_are_shown_as_they_happen(flotta_cli: Run, cluster: FakeCluster) -> None:
    for json_ in (False, True):
        watching = asyncio.create_task(flotta_cli("watch-map", "--count", "2", *(["--json"] if json_ else [])))
        await until(lambda: bool(cluster.coordinator.watches))
        first = cluster.state.map_version
        for node in (1, 2):
            cluster.move_leader(
                "shard-0", cluster.nodes[node if json_ else 3 - node], epoch=cluster.shards.epochs["shard-0"] + 1
            )
        ended = await watching
        assert ended.exit_code == 0
        lines = ended.stdout.splitlines()
        await until(lambda: not cluster.coordinator.watches)
        if json_:
            assert [json.loads(line)["map_version"] for line in lines] == [first, first + 1, first + 2]
            assert json.loads(lines[1])["changes"][0]["subject"] == "shard-0"
        else:
            assert lines[0] == f"map {first}: 3 nodes, 4 shards; waiting for changes"
            assert lines[1] == f"map {first + 1}: shard shard-0: leader node-1 → node-3"
            assert lines[2] == f"map {first + 1}: shard shard-0: epoch 1 → 2"


def test_every_kind_of_change_is_described() -> None:
    node = cp.NodeRecord(node_id="n", address="h:1", status=cp.ALIVE)
    moved = cp.NodeRecord(node_id="n", address="h:2", zone="z", status=cp.DEAD)
    shard = cp.ShardRecord(shard_id="s", epoch=1, replicas=["n"], leader="n", config_state=cp.STABLE)
    moving = cp.ShardRecord(shard_id="s", epoch=2, replicas=["n", "m"], config_state=cp.MOVING)
    empty = ShardMap(1)
    first = ShardMap(2, num_shards=1, replication_factor=1, nodes={"n": node}, shards={"s": shard})
    second = ShardMap(3, num_shards=1, replication_factor=2, nodes={"n": moved}, shards={"s": moving})
    assert changes(empty, first) == [
        MapChange("node", "n", "new, ALIVE at h:1"),
        MapChange("shard", "s", "new, on n, led by n"),
        MapChange("cluster", "", "shards 0 → 1"),
        MapChange("cluster", "", "replication factor 0 → 1"),
    ]
    assert [change.text for change in changes(first, second)] == [
        "ALIVE → DEAD",
        "address h:1 → h:2",
        "zone none → z",
        "STABLE → MOVING",
        "replicas n → n, m",
        "leader n → nobody",
        "epoch 1 → 2",
        "replication factor 1 → 2",
    ]
    assert [change.text for change in changes(second, ShardMap(4, num_shards=1, replication_factor=2))] == [
        *("removed from the map", "removed"),
    ]
    assert changes(first, first) == []


async def test_the_shell_completes_commands_nodes_and_shards(environ: dict[str, str], monkeypatch) -> None:
    monkeypatch.setattr("flotta.command_line.support.COMPLETION_TIMEOUT_MS", 20_000)  # or a pause would empty the list

    async def completed(words: str) -> list[str]:
        count = len(words.split(" ")) - 1
        variables = environ | {"_FLOTTA_COMPLETE": "bash_complete", "COMP_WORDS": words, "COMP_CWORD": str(count)}
        _, output, _ = await asyncio.to_thread(run_main, [], variables)
        return [line.removeprefix("plain,") for line in output.decode().split()]

    assert await completed("flotta watch") == ["watch", "watch-map"]
    assert await completed("flotta drain node-") == ["node-1", "node-2", "node-3"]
    assert await completed("flotta why shard-3") == ["shard-3"]
