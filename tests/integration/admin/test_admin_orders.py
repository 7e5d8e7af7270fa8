"""KvDB's admin commands: configuration changes and compactions."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack
from typing import Any

import httpx
import pytest
from flotta_admin.cluster.coordinator import CoordinatorClient
from flotta_admin.operations import compactions, operation
from flotta_cluster.errors import PreconditionFailed
from flotta_proto.flotta.operator_pb2 import Job
from flotta_proto.kvdb import coordinator_pb2 as pb

from tests.harness.waiting import until
from tests.integration.admin.admin_support import Cluster, FakeShards, storage_node

CONFIG = "/admin/config"


@pytest.fixture
async def nodes(web: httpx.AsyncClient) -> AsyncIterator[dict[str, FakeShards]]:
    """Three nodes that answer, and four shards with two replicas on node-1 and node-2."""
    shards_of = {f"node-{number}": FakeShards() for number in (1, 2, 3)}
    async with AsyncExitStack() as stack:
        for node_id, shards in shards_of.items():
            address = await stack.enter_async_context(storage_node(shards))
            await web.post("/admin/nodes", json={"node_id": node_id, "address": address})
        answer = await web.post("/admin/config/shard-init", json={"num_shards": 4, "replication_factor": 2})
        assert answer.status_code == 200, answer.text
        yield shards_of


def orders(nodes: dict[str, FakeShards]) -> list[list[list[str]]]:
    return [shards.orders for shards in nodes.values()]


async def test_replication_factor_change_echoes_the_request(
    web: httpx.AsyncClient, cluster: Cluster, nodes: dict[str, FakeShards]
) -> None:
    answer = await web.post(CONFIG, json={"replication_factor": 3})
    assert (answer.status_code, answer.json()) == (200, {"replication_factor": 3})
    assert answer.headers["x-operation-id"] == "7"
    read = (await web.get(CONFIG)).json()
    assert read["replication_factor"] == 3
    writes = list(cluster.writes)
    for same in ({}, read, {"num_shards": 4}):
        answer = await web.post(CONFIG, json=same)
        assert (answer.status_code, answer.json()) == (200, same)
        assert "x-operation-id" not in answer.headers
    assert cluster.writes == writes, "what is so already is not asked for again"


async def test_an_impossible_configuration_is_refused(
    web: httpx.AsyncClient, cluster: Cluster, nodes: dict[str, FakeShards]
) -> None:
    before, writes = cluster.state.SerializeToString(deterministic=True), list(cluster.writes)
    bad: list[tuple[Any, int, str]] = [
        ({"num_shards": 6}, 412, "num_shards: shards split, not 6"),
        (
            {"num_shards": 8, "replication_factor": 3},
            412,
            "num_shards: it cannot change together with replication_factor",
        ),
        ({"replication_factor": 0}, 400, "replication_factor"),
        ({"replication_factor": "3"}, 400, "replication_factor"),
        ({"cache_size": 1}, 400, "cache_size: unknown field; /docs lists the fields"),
        ([], 400, "body"),
    ]
    for sent, status, words in bad:
        answer = await web.post(CONFIG, json=sent)
        assert (answer.status_code, words in answer.json()["message"]) == (status, True), answer.text
        assert (cluster.state.SerializeToString(deterministic=True), cluster.writes) == (before, writes), sent


async def test_shard_count_changes_via_its_route_or_the_configuration(
    web: httpx.AsyncClient, cluster: Cluster, nodes: dict[str, FakeShards]
) -> None:
    answer = await web.post("/admin/tables/default/shards", json={"num_shards": 8})
    assert answer.status_code == 200, answer.text
    operation = answer.json()["operation"]
    assert (operation["id"], operation["operation"], operation["subject"]) == (8, "shard-count", "default")
    answer = await web.post(CONFIG, json={"num_shards": 16})
    assert (answer.status_code, answer.json(), answer.headers["x-operation-id"]) == (200, {"num_shards": 16}, "8")
    assert (await web.get(CONFIG)).json()["num_shards"] == 16
    for body, status in (({"num_shards": 17}, 412), ({"num_shards": 0}, 400), ({}, 400)):
        refused = await web.post("/admin/tables/default/shards", json=body)
        assert refused.status_code == status, refused.text
        assert "num_shards" in refused.json()["message"]


async def test_before_shard_init_there_is_nothing_to_configure_or_compact(web: httpx.AsyncClient) -> None:
    for path in (CONFIG, "/admin/ops/compact"):
        answer = await web.post(path, json={})
        assert answer.status_code == 412
        assert "`flotta init`, or POST /admin/config/shard-init" in answer.json()["message"]


async def test_a_compaction_goes_to_every_node_that_is_not_dead(
    web: httpx.AsyncClient, cluster: Cluster, nodes: dict[str, FakeShards]
) -> None:
    body = {"operation": "compact", "parameters": None, "target_shards": None, "target_nodes": []}
    for path in ("/admin/ops/compact", "/admin/ops/trigger"):
        answer = await web.post(path, json=body)
        assert (answer.status_code, answer.json()) == (200, body)
        assert answer.headers["x-replicas"] == "15"
    assert orders(nodes) == [[[], []]] * 3
    cluster.state.nodes["node-2"].status = pb.DEAD
    for answer in (await web.post("/admin/ops/compact", json={}), await web.post("/admin/ops/compact")):
        assert (answer.status_code, answer.headers["x-replicas"]) == (200, "10")


async def test_node_that_never_joined_is_sent_no_token(
    web: httpx.AsyncClient, cluster: Cluster, nodes: dict[str, FakeShards]
) -> None:
    """Its address was chosen by the caller that registered it."""
    cluster.state.nodes["node-3"].detail.node_num = 0
    for body in ({}, {"target_nodes": ["node-1", "node-3"]}):
        assert (await web.post("/admin/ops/compact", json=body)).status_code == 200
    assert orders(nodes) == [[[], []], [[]], []]


async def test_request_for_one_shard_never_expands_to_all(web: httpx.AsyncClient, nodes: dict[str, FakeShards]) -> None:
    body, offer = {"target_shards": ["shard-1"]}, {"Connection": "Upgrade, HTTP2-Settings", "Upgrade": "h2c"}
    answer = await web.post("/admin/ops/compact", json=body, headers=offer)  # as Java's client sends it
    assert (answer.status_code, answer.json()["target_shards"]) == (200, ["shard-1"])
    requests = orders(nodes)
    assert all(shards == ["shard-1"] for of_node in requests for shards in of_node) and any(requests)
    lost = await web.post("/admin/ops/compact", headers={"Content-Type": "application/json"})
    assert lost.status_code == 400 and "body: empty although Content-Type is set" in lost.json()["message"]
    assert orders(nodes) == requests


async def followed(cluster: Cluster, number: int, check: Callable[[Job], bool]) -> Job:
    await until(lambda: check(cluster.operations[number]))
    return cluster.operations[number]


async def test_compaction_is_tracked_to_completion(
    web: httpx.AsyncClient, cluster: Cluster, nodes: dict[str, FakeShards], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(compactions, "LOOK_EVERY_S", 0.02)
    monkeypatch.setattr(operation, "REPORT_EVERY_S", 0.02)
    nodes["node-1"].left, nodes["node-2"].left = 5, 2
    answer = await web.post("/admin/ops/compact", json={})
    number = int(answer.headers["x-operation-id"])
    assert (await followed(cluster, number, lambda operation: operation.left < 15)).left == 7
    nodes["node-1"].left = nodes["node-2"].left = 0
    ended = await followed(cluster, number, lambda operation: operation.status != "RUNNING")
    assert (ended.status, ended.outcome, ended.left) == ("DONE", "15 replicas compacted", 0)
    assert not any(node.dropped for node in nodes.values())


async def test_nodes_drop_a_request_whose_operation_cannot_start(
    web: httpx.AsyncClient, nodes: dict[str, FakeShards], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def refuse(_: object, method: str, request: object) -> None:
        raise PreconditionFailed("1000 operations are running")

    monkeypatch.setattr(CoordinatorClient, "order", refuse)
    answer = await web.post("/admin/ops/compact", json={})
    assert (answer.status_code, answer.json()["message"]) == (412, "1000 operations are running")
    assert all(node.dropped for node in nodes.values())


async def test_request_joins_the_running_compaction(
    web: httpx.AsyncClient, cluster: Cluster, nodes: dict[str, FakeShards], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(compactions, "LOOK_EVERY_S", 0.02)
    monkeypatch.setattr(operation, "REPORT_EVERY_S", 0.02)

    async def order(node_id: str, shard_id: str) -> int:
        nodes[node_id].left = 1
        body = {"target_shards": [shard_id], "target_nodes": [node_id]}
        return int((await web.post("/admin/ops/compact", json=body)).headers["x-operation-id"])

    number = await order("node-1", "shard-0")
    assert await order("node-2", "shard-1") == number
    await followed(cluster, number, lambda operation: (operation.steps, operation.left) == (2, 2))
    nodes["node-1"].left = 0
    assert (await followed(cluster, number, lambda operation: operation.left == 1)).status == "RUNNING"
    nodes["node-2"].left = 0
    ended = await followed(cluster, number, lambda operation: operation.status != "RUNNING")
    assert (ended.status, ended.outcome) == ("DONE", "2 replicas compacted")
    assert await order("node-1", "shard-0") == number + 1


async def test_a_compaction_fails_if_a_node_could_not_finish_it(
    web: httpx.AsyncClient, cluster: Cluster, nodes: dict[str, FakeShards], monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a full disk or a restart the node has nothing left to do."""
    monkeypatch.setattr(compactions, "LOOK_EVERY_S", 0.02)
    monkeypatch.setattr(operation, "REPORT_EVERY_S", 0.02)
    for node in nodes.values():
        node.left = 5
    number = int((await web.post("/admin/ops/compact", json={})).headers["x-operation-id"])
    nodes["node-3"].left = 0
    await followed(cluster, number, lambda operation: operation.left == 10)
    nodes["node-3"].run = 2  # it was done
    nodes["node-1"].left, nodes["node-1"].failure = 0, "no room"
    await followed(cluster, number, lambda operation: operation.left == 5)
    assert cluster.operations[number].status == "RUNNING", "the others continue"
    nodes["node-2"].left, nodes["node-2"].run = 0, 2
    ended = await followed(cluster, number, lambda operation: operation.status != "RUNNING")
    assert ended.status == "FAILED"
    assert ended.outcome == "node-1: no room; node-2: it restarted before it had finished"


async def test_nodes_drop_a_cancelled_compaction(
    web: httpx.AsyncClient, cluster: Cluster, nodes: dict[str, FakeShards], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(operation, "REPORT_EVERY_S", 0.02)
    for node in nodes.values():
        node.left = 5
    number = int((await web.post("/admin/ops/compact", json={})).headers["x-operation-id"])
    cluster.operations[number].status = "CANCELLED"
    await until(lambda: all(node.dropped for node in nodes.values()))


async def test_compaction_fails_if_nodes_stay_unresponsive(
    web: httpx.AsyncClient, cluster: Cluster, nodes: dict[str, FakeShards], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(compactions, "LOOK_EVERY_S", 0.02)
    monkeypatch.setattr(compactions, "SILENCES_MAX", 3)

    nodes["node-2"].away = True
    number = int((await web.post("/admin/ops/compact", json={})).headers["x-operation-id"])
    ended = await followed(cluster, number, lambda operation: operation.status != "RUNNING")
    assert ended.status == "FAILED" and "it is away" in ended.outcome
    assert ended.outcome.startswith("a node failed to respond 3 times in a row: node-2: ")


async def test_a_compaction_of_some_shards_goes_to_their_nodes(
    web: httpx.AsyncClient, nodes: dict[str, FakeShards]
) -> None:
    await web.post("/admin/ops/compact", json={"target_shards": ["shard-1", "shard-0"]})
    assert orders(nodes) == [[["shard-0", "shard-1"]], [["shard-0", "shard-1"]], []]
    await web.post("/admin/ops/compact", json={"target_shards": ["shard-1"], "target_nodes": ["node-2", "node-3"]})
    assert orders(nodes) == [[["shard-0", "shard-1"]], [["shard-0", "shard-1"], ["shard-1"]], []]


async def test_unknown_targets_are_reported_and_nothing_is_sent(
    web: httpx.AsyncClient, nodes: dict[str, FakeShards]
) -> None:
    for path, body, status, words in (
        ("compact", {"target_nodes": ["node-9"]}, 404, "target_nodes: node not found: node-9"),
        ("compact", {"target_shards": ["shard-9"]}, 404, "target_shards: shard not found: shard-9"),
        ("trigger", {"operation": "explode"}, 400, "operation: 'explode' must be REBALANCE or COMPACT"),
        ("trigger", {}, 400, "operation"),
        ("rebalance", {"target_nodes": ["node-1"]}, 400, "target_nodes"),
    ):
        answer = await web.post(f"/admin/ops/{path}", json=body)
        assert (answer.status_code, words in answer.json()["message"]) == (status, True), answer.text
    assert orders(nodes) == [[], [], []]


async def test_unresponsive_node_is_reported(
    web: httpx.AsyncClient, cluster: Cluster, nodes: dict[str, FakeShards]
) -> None:
    cluster.state.nodes["node-2"].address = "127.0.0.1:1"
    answer = await web.post("/admin/ops/compact", json={})
    assert answer.status_code == 503
    assert "1 of 3 nodes" in answer.json()["message"] and "node-2" in answer.json()["message"]
    assert orders(nodes) == [[[]], [], [[]]]
