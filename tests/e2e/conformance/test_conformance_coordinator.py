"""Leader and follower coordinators reject bad input with the field's name, and write nothing to the log."""

from __future__ import annotations

from typing import Any

import pytest
from flotta_consensus.levels import LEVEL
from flotta_proto.flotta import cluster_pb2 as cluster
from flotta_proto.kvdb import coordinator_pb2 as pb

from tests.harness.cluster.conformance_support import (
    CLUSTER,
    COORDINATOR,
    GARBAGE,
    NOT_UTF8,
    Endpoint,
    Endpoints,
    changes_nothing,
    length_delimited,
    names,
    refused,
)

LONG = "x" * 129
BAD_IDS = {
    "": "must not be empty",
    LONG: "128",
    "a b": "letters, digits",
    "-a": "letter or digit",
    "a\n": "letters, digits",
    "é": "letters, digits",
}
BAD_ADDRESSES = {
    "": "host:port",
    "host": "host:port",
    ":8001": "host:port",
    "host:": "port between 1 and 65535",
    "host:0": "port between 1 and 65535",
    "host:65536": "port between 1 and 65535",
    "host:80a": "port between 1 and 65535",
    "host:-1": "port between 1 and 65535",
    "host:٣": "port between 1 and 65535",
    "a b:1": "host name",
    "a..b:1": "host name",
    "999.1.1.1:1": "IPv4",
    "[::::]:1": "IPv6",
    "::1:8001": "bracketed IPv6",
    "h" * 254 + ":1": "253",
}


def wrong_whatever_the_state() -> list[tuple[str, Any, tuple[str, ...]]]:
    """(method, request, words): INVALID_ARGUMENT."""
    register = [
        *(({"node_id": bad, "address": "h:1"}, ("node_id", words)) for bad, words in BAD_IDS.items()),
        *(({"node_id": "new", "address": bad}, ("address", words)) for bad, words in BAD_ADDRESSES.items()),
        ({"node_id": "new", "address": "h:1", "zone": LONG}, ("zone", "128", "129")),
        ({"node_id": "new", "address": "h:1", "zone": "a\x00b"}, ("zone", "printable")),
    ]
    init = [
        *(({"num_shards": bad, "replication_factor": 2}, ("num_shards", "1", "4096", str(bad))) for bad in HUGE),
        *(({"num_shards": 2, "replication_factor": bad}, ("replication_factor", "1", "16", str(bad))) for bad in HUGE),
    ]
    replicas = [
        ({"shard_id": "", "replicas": ["node-1"]}, ("shard_id", "empty")),
        ({"shard_id": "shard-0"}, ("replicas", "at least one")),
        ({"shard_id": "shard-0", "replicas": ["node-1", "node-2", "node-1"]}, ("replicas", "once", "node-1")),
        ({"shard_id": "shard-0", "replicas": [f"n{i}" for i in range(17)]}, ("replicas", "16", "17")),
        ({"shard_id": "shard-0", "replicas": ["node-1", "a b"]}, ("replicas[1]", "letters")),
        ({"shard_id": "shard-0", "replicas": ["node-1", ""]}, ("replicas[1]", "empty")),
    ]
    leader = [
        ({"shard_id": "", "leader_node_id": "node-1"}, ("shard_id", "empty")),
        ({"shard_id": "a b", "leader_node_id": "node-1"}, ("shard_id", "letters")),
        ({"shard_id": "shard-0", "leader_node_id": ""}, ("leader_node_id", "empty")),
        ({"shard_id": "shard-0", "leader_node_id": LONG}, ("leader_node_id", "128")),
    ]
    status = [
        *(({"node_id": "node-1", "status": bad}, ("status", "ALIVE", str(bad))) for bad in (0, 4, 99, -1)),
        ({"node_id": "", "status": 3}, ("node_id", "empty")),
        ({"node_id": LONG, "status": 3}, ("node_id", "128")),
    ]
    hello = [
        *(({"node_id": bad, "address": "h:1", "store_id": "s"}, ("node_id", words)) for bad, words in BAD_IDS.items()),
        *(({"node_id": "n", "address": bad, "store_id": "s"}, ("address", w)) for bad, w in BAD_ADDRESSES.items()),
        ({"node_id": "n", "address": "h:1", "store_id": ""}, ("store_id", "empty")),
        ({"node_id": "n", "address": "h:1", "store_id": LONG}, ("store_id", "128")),
        ({"node_id": "n", "address": "h:1", "store_id": "s", "zone": LONG}, ("zone", "128")),
    ]
    return [
        *((COORDINATOR + "RegisterNode", pb.RegisterNodeRequest(**fields), words) for fields, words in register),
        *((COORDINATOR + "InitShards", pb.InitShardsRequest(**fields), words) for fields, words in init),
        *((COORDINATOR + "SetShardReplicas", pb.SetShardReplicasRequest(**f), words) for f, words in replicas),
        *((COORDINATOR + "SetShardLeader", pb.SetShardLeaderRequest(**f), words) for f, words in leader),
        *((COORDINATOR + "ReportShardLeader", pb.ReportShardLeaderRequest(**f), words) for f, words in leader),
        *((COORDINATOR + "SetNodeStatus", pb.SetNodeStatusRequest(**f), words) for f, words in status),
        *((CLUSTER + "NodeHello", cluster.NodeHelloRequest(**f), words) for f, words in hello),
        (COORDINATOR + "ResolveShard", pb.ResolveShardRequest(), ("key", "empty")),
        (COORDINATOR + "ResolveShard", pb.ResolveShardRequest(key=b"k" * 1025), ("key", "1025", "1024")),
        (COORDINATOR + "GetNode", pb.GetNodeRequest(), ("node_id", "empty")),
        (COORDINATOR + "Heartbeat", pb.HeartbeatRequest(), ("node_id", "empty")),
        (CLUSTER + "NodeHeartbeat", cluster.NodeHeartbeatRequest(store_id="s"), ("node_id", "empty")),
        (CLUSTER + "NodeHeartbeat", cluster.NodeHeartbeatRequest(node_id="node-1"), ("store_id", "empty")),
    ]


HUGE = (0, -1, 4097, 2**31 - 1, -(2**31))


@pytest.fixture(params=["leader", "follower"])
def endpoint(request: pytest.FixtureRequest, endpoints: Endpoints) -> Endpoint:
    return endpoints.leader() if request.param == "leader" else endpoints.follower()


def test_invalid_arguments_are_rejected_and_never_logged(endpoints: Endpoints, endpoint: Endpoint) -> None:
    """Malformed addresses are not registered, and keys that no shard may hold are not resolved."""

    def all_of_them() -> None:
        for method, request, words in wrong_whatever_the_state():
            refused(endpoint.raw(method, request.SerializeToString()), "INVALID_ARGUMENT", *words)

    changes_nothing(endpoints, all_of_them)


def refused_by_the_state(endpoints: Endpoints) -> list[tuple[str, Any, Any, str, str, tuple[str, ...]]]:
    """(method, request, reply class, code, field, words): OK with success=false."""
    shard = endpoints.state().shards["shard-0"]
    outsider = next(f"node-{n}" for n in (1, 2, 3) if f"node-{n}" not in shard.replicas)

    def init(num_shards: int, factor: int) -> Any:
        return pb.InitShardsRequest(num_shards=num_shards, replication_factor=factor)

    def leader(shard_id: str, node_id: str, epoch: int) -> Any:
        return pb.SetShardLeaderRequest(shard_id=shard_id, leader_node_id=node_id, epoch=epoch)

    def replicas(shard_id: str, *nodes: str) -> Any:
        return pb.SetShardReplicasRequest(shard_id=shard_id, replicas=nodes)

    unmet, missing, taken = "FAILED_PRECONDITION", "NOT_FOUND", "ALREADY_EXISTS"
    return [
        ("InitShards", init(8, 2), pb.InitShardsResponse, taken, "num_shards", ("num_shards 2", "8")),
        ("InitShards", init(2, 3), pb.InitShardsResponse, taken, "replication_factor", ("replication_factor 2", "3")),
        ("InitShards", init(1, 1), pb.InitShardsResponse, taken, "num_shards", ("num_shards 2", "1")),
        *(
            (method, request, reply, missing, "shard_id", ("shard_id", "'shard-2'"))
            for method, request, reply in (
                ("SetShardLeader", leader("shard-2", "node-1", 1), pb.SetShardLeaderResponse),
                ("SetShardReplicas", replicas("shard-2", "node-1"), pb.SetShardReplicasResponse),
            )
        ),
        *(
            (method, request, reply, missing, field, (field, "'node-9'"))
            for method, request, reply, field in (
                (
                    "SetShardLeader",
                    leader("shard-0", "node-9", shard.epoch),
                    pb.SetShardLeaderResponse,
                    "leader_node_id",
                ),
                ("SetShardReplicas", replicas("shard-0", "node-9"), pb.SetShardReplicasResponse, "replicas"),
                (
                    "SetShardReplicas",
                    replicas("shard-0", *shard.replicas, "node-9"),
                    pb.SetShardReplicasResponse,
                    "replicas",
                ),
                (
                    "SetNodeStatus",
                    pb.SetNodeStatusRequest(node_id="node-9", status=pb.DEAD),
                    pb.SetNodeStatusResponse,
                    "node_id",
                ),
            )
        ),
        (
            *("SetShardLeader", leader("shard-0", outsider, shard.epoch), pb.SetShardLeaderResponse),
            *(unmet, "leader_node_id", (outsider, "not a replica of shard-0", *shard.replicas)),
        ),
        *(
            (
                *("SetShardLeader", leader("shard-0", shard.replicas[0], epoch), pb.SetShardLeaderResponse),
                *(unmet, "epoch", ("epoch", str(shard.epoch), str(epoch))),
            )
            for epoch in (0, shard.epoch + 1, 2**64 - 1)
        ),
    ]


def test_state_conflicts_are_explained_and_never_logged(endpoints: Endpoints, endpoint: Endpoint) -> None:
    def all_of_them() -> None:
        for method, request, reply_class, code, field, words in refused_by_the_state(endpoints):
            reply = endpoint.ask(COORDINATOR + method, request, reply_class)
            assert not reply.success, (method, request, reply)
            assert (reply.rejection.code, reply.rejection.field) == (code, field), reply
            names(reply.message, *words)
            assert reply.map_version == endpoints.state().map_version

    changes_nothing(endpoints, all_of_them)


def test_invalid_leader_report_is_rejected_with_a_reason(endpoints: Endpoints, endpoint: Endpoint) -> None:
    def all_of_them() -> None:
        shard = endpoints.state().shards["shard-0"]
        outsider = next(f"node-{n}" for n in (1, 2, 3) if f"node-{n}" not in shard.replicas)
        for fields, field in (
            ({"shard_id": "shard-2", "epoch": 1, "leader_node_id": "node-1", "term": 99}, "shard_id"),
            ({"shard_id": "shard-0", "epoch": 1, "leader_node_id": outsider, "term": 99}, "leader_node_id"),
            ({"shard_id": "shard-0", "epoch": 7, "leader_node_id": shard.replicas[0], "term": 99}, "epoch"),
            ({"shard_id": "shard-0", "epoch": 1, "leader_node_id": shard.replicas[0]}, "epoch"),
        ):
            request: Any = pb.ReportShardLeaderRequest(**fields)  # type: ignore[arg-type]
            reply = endpoint.ask(COORDINATOR + "ReportShardLeader", request, pb.ReportShardLeaderResponse)
            assert not reply.accepted, fields
            assert reply.rejection.field == field, reply
            names(reply.message, field)

    changes_nothing(endpoints, all_of_them)


def test_retries_succeed_and_are_never_logged(endpoints: Endpoints, endpoint: Endpoint) -> None:
    """A shard that an operator wants where it is stays there by hand from then on: that much is said once."""

    def all_of_them() -> None:
        request = pb.InitShardsRequest(num_shards=2, replication_factor=2)
        again = endpoint.ask(COORDINATOR + "InitShards", request, pb.InitShardsResponse)
        assert again.success and list(again.shard_ids) == ["shard-0", "shard-1"], again
        state = endpoints.state()
        for node in state.nodes.values():
            same = pb.RegisterNodeRequest(node_id=node.node_id, address=node.address, zone=node.zone)
            assert endpoint.ask(COORDINATOR + "RegisterNode", same, pb.RegisterNodeResponse).success
        for shard in state.shards.values():
            stay = pb.SetShardReplicasRequest(shard_id=shard.shard_id, replicas=[shard.leader, *_others(shard)])
            kept = endpoint.ask(COORDINATOR + "SetShardReplicas", stay, pb.SetShardReplicasResponse)
            assert kept.success and kept.new_epoch == shard.epoch, kept

    all_of_them()
    changes_nothing(endpoints, all_of_them)


def _others(shard: pb.ShardRecord) -> list[str]:
    return [node_id for node_id in shard.replicas if node_id != shard.leader]


def test_unrecognised_storage_nodes_are_rejected(endpoints: Endpoints, endpoint: Endpoint) -> None:
    def all_of_them() -> None:
        state = endpoints.state()
        node = state.nodes["node-1"]
        store = node.detail.store_id
        where = {"node_id": "node-1", "address": node.address}
        for fields, words in (
            ({**where, "store_id": "another"}, ("node-1", "different data directory", store)),
            ({**where, "store_id": store, "cluster_id": "foreign"}, ("cluster foreign", state.cluster_id)),
            ({"node_id": "node-9", "address": "h:1", "store_id": store}, ("node-9", "belongs to node-1")),
            (
                {"node_id": "node-9", "address": "h:1", "store_id": "new", "cluster_id": state.cluster_id},
                ("never registered",),
            ),
        ):
            hello = endpoint.ask(CLUSTER + "NodeHello", cluster.NodeHelloRequest(**fields), cluster.NodeHelloResponse)
            assert not hello.accepted, fields
            names(hello.message, *words)
        for fields, words in (
            ({"node_id": "node-9", "store_id": "s"}, ("node-9", "hello")),
            ({"node_id": "node-1", "store_id": "another"}, ("node-1", store, "another")),
        ):
            reports = [cluster.ShardReport(shard_id="shard-0", group_id=2**64 - 1, epoch=99, term=99, voters=[1])]
            request = cluster.NodeHeartbeatRequest(reports=reports, **fields)
            beat = endpoint.ask(CLUSTER + "NodeHeartbeat", request, cluster.NodeHeartbeatResponse)
            assert not beat.accepted, fields
            names(beat.message, *words)

    changes_nothing(endpoints, all_of_them)


def test_impossible_reports_are_ignored(endpoints: Endpoints, endpoint: Endpoint) -> None:
    """A known node says impossible things of shards: it counts as alive, and the map stays."""

    def all_of_them() -> None:
        state = endpoints.state()
        node, shard = state.nodes["node-1"], state.shards["shard-0"]
        mine = next((r.replica_id for r in shard.detail.members if r.node_id == "node-1"), node.detail.node_num << 32)
        honest = {"shard_id": "shard-0", "group_id": shard.detail.group_id, "epoch": 2**64 - 1, "term": 2**64 - 1}
        reports = [
            cluster.ShardReport(shard_id="shard-2", group_id=1, epoch=1, term=9),
            cluster.ShardReport(**{**honest, "group_id": 999}, leader_replica=mine, voters=[mine]),
            cluster.ShardReport(**honest, leader_replica=mine, voters=[]),
            cluster.ShardReport(**honest, leader_replica=77 << 32 | 1, voters=[77 << 32 | 1]),
            cluster.ShardReport(**honest, leader_replica=mine, voters=[mine, 77 << 32 | 1], conf_index=2**64 - 1),
            cluster.ShardReport(**honest, leader_replica=0, voters=[0]),
        ]
        request = cluster.NodeHeartbeatRequest(
            node_id="node-1", store_id=node.detail.store_id, level=LEVEL, reports=reports
        )
        assert endpoint.ask(CLUSTER + "NodeHeartbeat", request, cluster.NodeHeartbeatResponse).accepted

    changes_nothing(endpoints, all_of_them)


def test_malformed_messages_are_rejected(endpoints: Endpoints, endpoint: Endpoint) -> None:
    """Garbage is the caller's mistake: INVALID_ARGUMENT with the field's name, never an internal error."""

    def all_of_them() -> None:
        for method, field in (
            ("RegisterNode", "node_id"),
            ("SetShardReplicas", "shard_id"),
            ("SetShardLeader", "shard_id"),
            ("SetNodeStatus", "node_id"),
            ("ReportShardLeader", "shard_id"),
            ("GetNode", "node_id"),
            ("Heartbeat", "node_id"),
        ):
            message = f"kvdb.coordinator.{method}Request"
            answer = endpoint.raw(COORDINATOR + method, length_delimited(1, NOT_UTF8))
            refused(answer, "INVALID_ARGUMENT", field, "not UTF-8", message)
        for method in pb.DESCRIPTOR.services_by_name["Coordinator"].methods:
            if method.input_type.fields and not method.server_streaming:
                refused(
                    endpoint.raw(COORDINATOR + method.name, GARBAGE), "INVALID_ARGUMENT", method.input_type.full_name
                )
        for method in cluster.DESCRIPTOR.services_by_name["Cluster"].methods:
            refused(endpoint.raw(CLUSTER + method.name, GARBAGE), "INVALID_ARGUMENT", method.input_type.full_name)
        watched, _ = endpoint.stream(COORDINATOR + "WatchShardMap", [GARBAGE])
        refused(watched, "INVALID_ARGUMENT", "WatchShardMapRequest")

    changes_nothing(endpoints, all_of_them)


def test_reads_tolerate_unknown_fields_and_extreme_numbers(endpoints: Endpoints, endpoint: Endpoint) -> None:
    def all_of_them() -> None:
        newest = pb.GetShardMapRequest(if_version_gt=2**64 - 1)
        assert endpoint.ask(COORDINATOR + "GetShardMap", newest, pb.GetShardMapResponse).not_modified
        unknown = endpoint.ask(COORDINATOR + "GetNode", pb.GetNodeRequest(node_id="node-9"), pb.GetNodeResponse)
        assert not unknown.HasField("node")
        unknown_node = pb.HeartbeatRequest(node_id="node-9", now_ms=-1)
        assert not endpoint.ask(COORDINATOR + "Heartbeat", unknown_node, pb.HeartbeatResponse).accepted
        extra = pb.ListNodesRequest().SerializeToString() + length_delimited(15, b"unknown field")
        assert endpoint.raw(COORDINATOR + "ListNodes", extra).code.name == "OK"
        all_of = cluster.ListDecisionsRequest(after_number=2**64 - 1, limit=2**32 - 1, subject="x" * 5000)
        assert not endpoint.ask(CLUSTER + "ListDecisions", all_of, cluster.ListDecisionsResponse).decisions

    changes_nothing(endpoints, all_of_them)


def test_a_watch_from_the_future_gets_the_whole_map(endpoints: Endpoints) -> None:
    def watch() -> None:
        body = pb.WatchShardMapRequest(from_version=2**64 - 1).SerializeToString()
        answer, _ = endpoints.leader().stream(COORDINATOR + "WatchShardMap", [body])
        delta = pb.ShardMapDelta.FromString(answer.body)
        assert set(delta.full_state.shards) == {"shard-0", "shard-1"}, answer
        turned_away, _ = endpoints.follower().stream(COORDINATOR + "WatchShardMap", [body])
        refused(turned_away, "FAILED_PRECONDITION", "Leader hint: 127.0.0.1:")
        assert turned_away.trailers["x-leader-hint"] == endpoints.leader().address

    changes_nothing(endpoints, watch)


def test_foreign_raft_traffic_is_rejected(endpoints: Endpoints, endpoint: Endpoint) -> None:
    def all_of_them() -> None:
        for method in ("RequestVote", "AppendEntries"):
            answer = endpoint.raw("/kvdb.raft.RaftService/" + method, b"")
            refused(answer, "FAILED_PRECONDITION", "flotta.raft.v1")
        refused(endpoint.raw("/kvdb.raft.RaftService/AddServer", GARBAGE), "INVALID_ARGUMENT", "AddServerRequest")

    changes_nothing(endpoints, all_of_them)


def test_changes_nothing_helper_detects_changes(endpoints: Endpoints) -> None:
    """`changes_nothing` fails on a change of the map, a logged command and a write."""
    from flotta_proto.kvdb import gateway_pb2 as gateway

    def mark(status: pb.NodeStatus.ValueType) -> None:
        request = pb.SetNodeStatusRequest(node_id="node-1", status=status)
        assert endpoints.follower().ask(COORDINATOR + "SetNodeStatus", request, pb.SetNodeStatusResponse).success

    def write() -> None:
        put = gateway.PutRequest(key=b"noticed", value=b"x")
        assert endpoints.gateway.raw("/kvdb.gateway.KvGateway/Put", put.SerializeToString()).code.name == "OK"

    with pytest.raises(AssertionError):
        changes_nothing(endpoints, lambda: mark(pb.SUSPECT))
    with pytest.raises(AssertionError):
        changes_nothing(endpoints, lambda: mark(pb.ALIVE))
    with pytest.raises(AssertionError, match="shard's log"):
        changes_nothing(endpoints, write)
