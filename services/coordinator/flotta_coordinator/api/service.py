"""`kvdb.coordinator.Coordinator`: KvDB's API for operators, gateways and nodes.

Wrong arguments are INVALID_ARGUMENT and name the field. A request that the state refuses is answered as in KvDB, with
OK and success=false. Here, `message` gives the exact reason, and `rejection` gives it for programs.

Only the leader takes `WatchShardMap`. Any coordinator takes all other calls, and forwards them to the leader if need
be.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

from flotta_cluster.errors import InvalidArgument
from flotta_cluster.hashing import DEFAULT_TABLE, key_hash
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX
from flotta_proto.kvdb import coordinator_pb2 as pb
from flotta_proto.kvdb import coordinator_pb2_grpc
from flotta_runtime.release import release

from flotta_coordinator import wire
from flotta_coordinator.api.wait_for_nodes import submit_with_nodes
from flotta_coordinator.core.commands import ClusterCommand, node_commands, shard_commands, table_commands
from flotta_coordinator.core.results import Applied, Result
from flotta_coordinator.core.state import Node
from flotta_coordinator.member import Context, MemberService, at_leader, refuse_bad_argument, require_text

MAP_KEY = "x-flotta-map"  # metadata of a watch
RECORDS = "records"  # its value, if each delta is to have the changed records and not the whole map


class CoordinatorService(MemberService, coordinator_pb2_grpc.CoordinatorServicer):
    """KvDB's gRPC service for the shard map, nodes and shards."""

    # --- reads, on any member ---------------------------------------------------------------------------------------

    async def GetShardMap(self, request: pb.GetShardMapRequest, context: Context) -> pb.GetShardMapResponse:
        state = await self._member.fresh(context)
        self._member.require_reader(context)
        if state.map_version <= request.if_version_gt:
            return pb.GetShardMapResponse(not_modified=True)
        return pb.GetShardMapResponse(state=self._member.messages.of(state, wire.MapScope.of(request)))

    async def ResolveShard(self, request: pb.ResolveShardRequest, context: Context) -> pb.ResolveShardResponse:
        self._member.require_reader(context)
        if not request.key:
            raise InvalidArgument("key must not be empty")
        if len(request.key) > KEY_BYTES_MAX:
            raise InvalidArgument(f"key has {len(request.key)} bytes, the limit is {KEY_BYTES_MAX}")
        state = await self._member.fresh(context)
        self._member.require_reader(context)  # again, since the state may have been stale
        if state.default_table is None:
            return pb.ResolveShardResponse()
        shard = state.home_of(key_hash(request.key))
        return pb.ResolveShardResponse(shard_id=shard.shard_id, shard=wire.shard_record(shard))

    async def GetCoordinatorLeader(
        self, request: pb.GetCoordinatorLeaderRequest, context: Context
    ) -> pb.GetCoordinatorLeaderResponse:
        role = self._member.role
        unreachable = list(self._member.unreachable())
        exits = self._member.runs.exits_of(unreachable, self._member.clock.monotonic_ms())
        if not role.leader_id or unreachable:  # there may be no leader to list them
            exits += self._member.runs.notices(self._member.clock.monotonic_ms())
        response = pb.GetCoordinatorLeaderResponse(
            is_leader=role.is_leader,
            leader_id=role.leader_id,
            leader_address=role.leader_address or "",
            term=role.term,
            notices=wire.notice_messages(self._member.notices()),
            cluster_id=self._member.store.state().cluster_id,
            peers=[peer.address for peer in self._member.coordinators.roster.members],
            roster=self._member.coordinators.message(),
            unreachable=unreachable,
            connect_failures=self._member.explain_failures(unreachable),
            peer_exits=[pb.NodeNotice(kind=finding.kind, text=finding.text) for finding in exits],
            address=dict(self._member.coordinators.members)[self._member.coordinators.node_id],
            node_id=self._member.coordinators.node_id,
            release=release(),
        )
        if self._member.refusal_of_reader(context) is not None:  # anybody may look for the leader
            del response.notices[:]
            del response.peer_exits[:]
        return response

    async def Heartbeat(self, request: pb.HeartbeatRequest, context: Context) -> pb.HeartbeatResponse:
        """KvDB's heartbeat; Flotta's nodes do not send it. It needs no internal token, so it is no sign of life."""
        self._member.require_reader(context)
        require_text("node_id", request.node_id)
        return pb.HeartbeatResponse(accepted=request.node_id in self._member.store.state().nodes)

    # --- reads at the leader, which alone knows the last heartbeats and problems of nodes -----------------------------

    @at_leader(reads=True, check=lambda request: require_text("node_id", request.node_id))
    async def GetNode(self, request: pb.GetNodeRequest, context: Context) -> pb.GetNodeResponse:
        node = (await self._member.fresh(context)).nodes.get(request.node_id)
        return pb.GetNodeResponse() if node is None else pb.GetNodeResponse(node=self._record(node))

    @at_leader(reads=True)
    async def ListNodes(self, request: pb.ListNodesRequest, context: Context) -> pb.ListNodesResponse:
        nodes = (await self._member.fresh(context)).nodes
        return pb.ListNodesResponse(nodes=[self._record(nodes[node_id]) for node_id in sorted(nodes)])

    def _record(self, node: Node) -> pb.NodeRecord:
        session = self._member.leadership.session
        if session is None:
            return wire.node_record(node)
        clock = self._member.clock
        silent_ms = session.failure_detector.silent_ms(node, clock.monotonic_ms())
        heard_ms = None if silent_ms is None else clock.wall_ms() - silent_ms
        record = wire.node_record(node, heard_ms, session.notices(node, clock.monotonic_ms()))
        record.detail.release = session.releases.get(node.node_id, "")
        record.detail.tls_mode = session.tls_modes.get(node.node_id, "")
        return record

    # --- the watch, on the leader -------------------------------------------------------------------------------------

    async def WatchShardMap(
        self, request: pb.WatchShardMapRequest, context: Context
    ) -> AsyncIterator[pb.ShardMapDelta]:
        records = any(key == MAP_KEY and value == RECORDS for key, value in context.invocation_metadata() or ())
        self._member.require_reader(context)
        session = await self._member.ready_session()
        watch = self._member.watchers.watch(session, request.from_version, wire.MapScope.of(request), records=records)
        async for message in watch:
            self._member.require_reader(context)  # the permission may have been revoked since
            yield message

    # --- changes, at the leader ---------------------------------------------------------------------------------------

    @at_leader()
    async def RegisterNode(self, request: pb.RegisterNodeRequest, context: Context) -> pb.RegisterNodeResponse:
        result = await self._submit(node_commands.RegisterNode(request.node_id, request.address, request.zone))
        if isinstance(result, Applied):
            self._member.leadership.grant(request.node_id)
        return pb.RegisterNodeResponse(**self._outcome(result))

    @at_leader()
    async def InitShards(self, request: pb.InitShardsRequest, context: Context) -> pb.InitShardsResponse:
        command = table_commands.InitShards(request.num_shards, request.replication_factor)
        result = await submit_with_nodes(self._member, command, context)
        shards = result.state.shards.values() if isinstance(result, Applied) else ()
        shard_ids = sorted(shard.shard_id for shard in shards if shard.table == DEFAULT_TABLE)
        return pb.InitShardsResponse(**self._outcome(result), shard_ids=shard_ids)

    @at_leader()
    async def SetNodeStatus(self, request: pb.SetNodeStatusRequest, context: Context) -> pb.SetNodeStatusResponse:
        result = await self._submit(node_commands.SetNodeStatus(request.node_id, int(request.status)))
        if isinstance(result, Applied) and request.status == pb.ALIVE:
            self._member.leadership.grant(request.node_id)
        return pb.SetNodeStatusResponse(**self._outcome(result))

    @at_leader()
    async def SetShardReplicas(
        self, request: pb.SetShardReplicasRequest, context: Context
    ) -> pb.SetShardReplicasResponse:
        result = await self._submit(shard_commands.SetShardReplicas(request.shard_id, tuple(request.replicas)))
        return pb.SetShardReplicasResponse(
            **self._outcome(result),
            new_epoch=result.reply.new_epoch if isinstance(result, Applied) else 0,
            job=result.reply.operation if isinstance(result, Applied) else 0,
        )

    @at_leader()
    async def SetShardLeader(self, request: pb.SetShardLeaderRequest, context: Context) -> pb.SetShardLeaderResponse:
        command = shard_commands.SetShardLeader(request.shard_id, request.epoch, request.leader_node_id)
        result = await self._submit(command)
        operation = result.reply.operation if isinstance(result, Applied) else 0
        return pb.SetShardLeaderResponse(**self._outcome(result), job=operation)

    @at_leader()
    async def ReportShardLeader(
        self, request: pb.ReportShardLeaderRequest, context: Context
    ) -> pb.ReportShardLeaderResponse:
        command = shard_commands.ReportShardLeader(
            request.shard_id, request.epoch, request.term, request.leader_node_id
        )
        result = await self._submit(command)
        outcome = self._outcome(result)
        return pb.ReportShardLeaderResponse(
            accepted=outcome["success"], message=outcome["message"], rejection=outcome.get("rejection")
        )

    async def _submit(self, command: ClusterCommand) -> Result:
        return refuse_bad_argument(await self._member.pipeline.submit(command))

    def _outcome(self, result: Result) -> dict[str, Any]:
        return wire.outcome(result, self._member.store.state().map_version)
