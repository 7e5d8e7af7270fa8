"""Asks gateways and coordinators for their state. One that does not answer is part of the result, not an error.

The caller supplies the transport, so that the command line needs no grpcio.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import NamedTuple, TypeVar

from flotta_proto.flotta.cluster_pb2 import ListNotesResponse
from flotta_proto.flotta.gateways_pb2 import GatewayList
from flotta_proto.kvdb import coordinator_pb2 as pb
from google.protobuf.message import DecodeError, Message

from flotta_cluster.health.health_call import (
    ADDRESS,
    ASK,
    BLOCKED,
    CHECK,
    COORDINATORS,
    NOT_READY,
    PROBLEM,
    RELEASE,
    REMARK,
    SERVING,
    ask,
    is_isolated,
)
from flotta_cluster.health.processes import (
    BLOCKED_LOOP,
    NO_ANSWER,
    OTHER_SERVICE,
    UNKNOWN,
    UNREACHABLE,
    UNREADY,
    CoordinatorAnswer,
    Diagnosis,
    GatewayAnswer,
    Health,
    Peer,
)

GATEWAY_SERVICE = "kvdb.gateway.KvGateway"
COORDINATOR_SERVICE = "kvdb.coordinator.Coordinator"
WHOLE_MAP = pb.GetShardMapRequest(all_tables=True, tags=True)

M = TypeVar("M", bound=Message)


class RpcAnswer(NamedTuple):
    """The outcome of a unary RPC."""

    code: str  # the name of the gRPC status; "OK" on success
    details: str
    message: bytes
    trailers: Mapping[str, str]


Call = Callable[[str, bytes, float], Awaitable[RpcAnswer]]
"""(method path, request, timeout in seconds) → the outcome. A failed RPC does not raise."""
Reason = Callable[[str, str], Awaitable[Diagnosis]]
"""(the details of a failed RPC, UNREACHABLE or NO_ANSWER) → why it failed."""


async def ask_gateway(call: Call, address: str, timeout_s: float, reason: Reason) -> GatewayAnswer:
    health = await _health(call, GATEWAY_SERVICE, timeout_s)
    diagnosis = await _diagnose(health.state, health.details, reason)
    return GatewayAnswer(diagnosis.peer(address, health.release), health)


async def ask_coordinator(
    call: Call,
    address: str,
    timeout_s: float,
    reason: Reason,
    wanted: pb.GetShardMapRequest = WHOLE_MAP,
) -> CoordinatorAnswer:
    """Everything that the coordinator reports. A follower asks the leader for some of it. `wanted`: the request for the
    map."""

    async def fetch(method: str, response: type[M]) -> M | None:
        return _decoded(await call(method, b"", timeout_s), response)

    answer, health = await asyncio.gather(
        call(f"/{COORDINATOR_SERVICE}/GetCoordinatorLeader", b"", timeout_s),
        _health(call, COORDINATOR_SERVICE, timeout_s),
    )
    leader = _decoded(answer, pb.GetCoordinatorLeaderResponse)
    if leader is None:
        if health.blocked_by:
            return CoordinatorAnswer(Peer(address, BLOCKED_LOOP), blocked_by=health.blocked_by)
        if answer.code in ("OK", "UNIMPLEMENTED"):
            return CoordinatorAnswer(Peer(address, OTHER_SERVICE))
        diagnosis = await _diagnose(_state_after(answer), answer.details, reason)
        return CoordinatorAnswer(diagnosis.peer(address))
    state, node_id = ("leader", leader.leader_id) if leader.is_leader else ("follower", "")
    map_answer, nodes, notes, gateways = await asyncio.gather(
        call(f"/{COORDINATOR_SERVICE}/GetShardMap", wanted.SerializeToString(), timeout_s),
        fetch(f"/{COORDINATOR_SERVICE}/ListNodes", pb.ListNodesResponse),
        fetch("/flotta.cluster.v1.Cluster/ListNotes", ListNotesResponse),
        fetch("/flotta.cluster.v1.Gateways/List", GatewayList),
    )
    shard_map = _decoded(map_answer, pb.GetShardMapResponse)
    peer = Peer(address, state, node_id, leader.term, leader.release or UNKNOWN, member_id=leader.node_id or node_id)
    cluster_id = leader.cluster_id or (shard_map.state.cluster_id if shard_map is not None else "")
    member = leader.address or (leader.leader_address if leader.is_leader else "")
    return CoordinatorAnswer(
        peer,
        health.not_ready,
        leader.notices,
        shard_map,
        nodes,
        notes,
        gateways,
        cluster_id,
        leader.peers,
        leader.unreachable,
        member,
        peer_exits=leader.peer_exits,
        refusal=map_answer.details if map_answer.code in ("UNAUTHENTICATED", "PERMISSION_DENIED") else "",
    )


async def _diagnose(state: str, details: str, reason: Reason) -> Diagnosis:
    return await reason(details, state) if state in (UNREACHABLE, NO_ANSWER) else Diagnosis(state)


def _decoded(answer: RpcAnswer, response: type[M]) -> M | None:
    try:
        return response.FromString(answer.message) if answer.code == "OK" else None
    except DecodeError:
        return None


async def _health(call: Call, service: str, timeout_s: float) -> Health:
    """The health of a service, or of the whole process if its release does not know that service."""
    answer = await call(CHECK, ask(service), timeout_s)
    if answer.code == "NOT_FOUND":
        answer = await call(CHECK, ASK, timeout_s)
    if cause := answer.trailers.get(BLOCKED):
        return Health(BLOCKED_LOOP, details=answer.details, blocked_by=cause)
    if answer.code != "OK":
        return Health(_state_after(answer), details=answer.details)
    trailers = answer.trailers
    is_ready = answer.message == SERVING
    return Health(
        "serving" if is_ready else UNREADY,
        "" if is_ready else trailers.get(NOT_READY) or "see its log",
        trailers.get(REMARK),
        trailers.get(PROBLEM, ""),
        trailers.get(RELEASE) or UNKNOWN,
        address=trailers.get(ADDRESS, ""),
        coordinators=tuple(filter(None, trailers.get(COORDINATORS, "").split(","))),
        is_isolated=is_isolated(trailers),
    )


def _state_after(failure: RpcAnswer) -> str:
    if failure.code == "UNAVAILABLE":
        return UNREACHABLE
    if failure.code == "DEADLINE_EXCEEDED":
        return NO_ANSWER
    return f"{failure.code}: {failure.details}"
