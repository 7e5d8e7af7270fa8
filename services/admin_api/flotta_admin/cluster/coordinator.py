"""Most requests of the admin service to the coordinators. `CoordinatorLink` does the failover and the retries.

A request is retried only if it is idempotent, or was certainly not carried out. Any other write with an unknown outcome
is reported as such. The shard map that this client returns is never older than one that it has seen or written before,
as long as the cluster is the same.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, TypeVar

import grpc.aio
from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import (
    AlreadyExists,
    InvalidArgument,
    NotFound,
    NotLeader,
    PermissionDenied,
    PreconditionFailed,
    ServiceError,
    Timeout,
    Unauthenticated,
    Unavailable,
    Unfinished,
)
from flotta_cluster.grpc_errors import from_rpc_error
from flotta_cluster.health.cluster_finding import ClusterFinding
from flotta_cluster.health.findings import findings_of_notes, judge
from flotta_cluster.health.mirror_reports import reports_of_list, with_mirrors
from flotta_cluster.shard_map import RECORDS_METADATA
from flotta_cluster.tables.table_options import (
    OptionValues,
    encode_options,
)
from flotta_proto.flotta import (
    access_pb2,
    access_pb2_grpc,
    cluster_pb2,
    cluster_pb2_grpc,
    gateways_pb2,
    gateways_pb2_grpc,
    machines_pb2,
    machines_pb2_grpc,
    mirror_pb2,
    mirror_pb2_grpc,
    operator_pb2,
    operator_pb2_grpc,
    roster_pb2,
    roster_pb2_grpc,
    sizes_pb2,
    sizes_pb2_grpc,
    tables_pb2,
    tables_pb2_grpc,
    upgrades_pb2,
    upgrades_pb2_grpc,
)
from flotta_proto.kvdb import coordinator_pb2, coordinator_pb2_grpc
from flotta_runtime.rpc.coordinator_link import CoordinatorLink, NotServed
from flotta_runtime.rpc.server import Channel, Dial
from flotta_runtime.security.requested_by import REQUESTED_BY

R = TypeVar("R")
S = TypeVar("S")
Call = Callable[[Channel, float], Awaitable[R]]
"""(connection, timeout in seconds) → reply"""

NO_LEADER = (
    "the coordinators have no leader or do not respond, so the cluster's state is unavailable. Data can still be read "
    "and written. Check that a majority of the coordinators is running. The last error was"
)
NO_QUORUM = (
    "the coordinators have no leader, so the cluster cannot be changed. Check that a majority of the coordinators is "
    "running"
)
_REJECTIONS: dict[str, type[ServiceError]] = {
    "INVALID_ARGUMENT": InvalidArgument,
    "NOT_FOUND": NotFound,
    "ALREADY_EXISTS": AlreadyExists,
    "FAILED_PRECONDITION": PreconditionFailed,
}


class RefusedByCoordinator(ServiceError):
    """The coordinators refuse the token of this service. Its operator must correct that, not the client."""

    http_status = 502
    name = "BAD_GATEWAY"


class CoordinatorClient:
    """The admin service's client of the coordinators.

    `admits` says whether the map of the cluster with this id may be believed.
    """

    def __init__(
        self,
        addresses: Sequence[str],
        dial: Dial,
        admits: Callable[[str], Awaitable[bool]],
        *,
        call_timeout_ms: int,
        request_timeout_ms: int,
        jitter: Callable[[], float] = random.random,
    ) -> None:
        self._link = CoordinatorLink(addresses, dial, jitter=jitter)
        self.addresses = addresses
        self._admits = admits
        self._call_timeout_s = call_timeout_ms / 1000
        self._request_timeout_s = request_timeout_ms / 1000
        self.seen_version = 0  # the newest version of the map that this client has seen, or made by a change
        self._seen_cluster = ""

    async def close(self) -> None:
        await self._link.close()

    async def state(self, *, all_tables: bool = False) -> coordinator_pb2.ClusterState:
        """The shard map, never older than one that this client has seen. It has only the table `default`, unless
        `all_tables` is set."""

        state = await self._newer(coordinator_pb2.GetShardMapRequest(all_tables=all_tables, tags=all_tables))
        return state or coordinator_pb2.ClusterState()  # the request has no version, so there is always an answer

    async def newer_state(self, version: int, *, takes_long: bool = False) -> coordinator_pb2.ClusterState | None:
        """The map with all tables; None if it still has this version. `takes_long`: one coordinator gets all the time,
        because the map is large, or the machine busy."""
        request = coordinator_pb2.GetShardMapRequest(if_version_gt=version, all_tables=True, tags=True)
        return await self._newer(request, takes_long=takes_long)

    async def map_changes(self, version: int) -> coordinator_pb2.ShardMapDelta | None:
        """The records that changed since this version of the map, or the whole map; None if it still has this version.
        A coordinator makes this faster than the whole map."""
        if await self._newer(coordinator_pb2.GetShardMapRequest(if_version_gt=version)) is None:
            return None

        async def fetch(connection: Channel, timeout_s: float) -> coordinator_pb2.ShardMapDelta:
            stub = self._link.stub(coordinator_pb2_grpc.CoordinatorStub, connection.address)
            request = coordinator_pb2.WatchShardMapRequest(from_version=version, all_tables=True, tags=True)
            metadata = (*RECORDS_METADATA, *connection.metadata)
            call = stub.WatchShardMap(request, timeout=timeout_s, metadata=metadata)
            try:
                async for delta in call:
                    if delta.new_map_version > version:
                        self.seen_version = max(self.seen_version, delta.new_map_version)
                        return delta
            finally:
                call.cancel()
            raise Unavailable("the coordinator closed the shard map watch")

        return await self._call(fetch, repeatable=True)

    async def _newer(
        self, request: coordinator_pb2.GetShardMapRequest, *, takes_long: bool = False
    ) -> coordinator_pb2.ClusterState | None:
        async def fetch(connection: Channel, timeout_s: float) -> coordinator_pb2.ClusterState | None:
            stub = self._link.stub(coordinator_pb2_grpc.CoordinatorStub, connection.address)
            answer = await stub.GetShardMap(request, timeout=timeout_s, metadata=connection.token_metadata)
            if answer.not_modified and request.if_version_gt:
                self._check_version(request.if_version_gt, connection.address)
                return None
            state = answer.state
            if answer.not_modified:  # version 0: by KvDB's rule there is no state yet, but nodes may exist
                listed = await stub.ListNodes(
                    coordinator_pb2.ListNodesRequest(), timeout=timeout_s, metadata=connection.token_metadata
                )
                state = coordinator_pb2.ClusterState(nodes={node.node_id: node for node in listed.nodes})
            if not await self._admits(state.cluster_id):
                raise Unavailable(f"coordinator {connection.address} belongs to another cluster, {state.cluster_id}")
            self._check_not_older(state, connection.address)
            return state

        return await self._call(fetch, repeatable=True, takes_long=takes_long)

    async def state_with_notices(self, *, all_tables: bool = False) -> coordinator_pb2.ClusterState:
        """The shard map, with the last heartbeats of storage nodes and the problems that they report. Only the leading
        coordinator knows these."""
        state = await self.state(all_tables=all_tables)
        for node in await self.nodes():
            if node.node_id in state.nodes:
                known = state.nodes[node.node_id]
                known.detail.CopyFrom(node.detail)
                # The coordinators give a node that was only registered the time of that. KvDB's ones send no detail.
                is_new = node.HasField("detail") and not node.detail.node_num
                known.last_heartbeat_ms = 0 if is_new else node.last_heartbeat_ms
        return state

    async def notes(self) -> list[ClusterFinding]:
        request = cluster_pb2.ListNotesRequest()
        listed = await self._send(cluster_pb2_grpc.ClusterStub, lambda stub: stub.ListNotes, request)
        return findings_of_notes(listed)

    async def findings(self) -> tuple[coordinator_pb2.ClusterState, tuple[ClusterFinding, ...]]:
        """The map with all tables, and the problems and remarks that the coordinators know. `flotta status` also asks
        the processes themselves, and may show more."""
        state = await self.state_with_notices(all_tables=True)
        judged = judge(state, await self.notes())
        return state, with_mirrors(judged, reports_of_list(await self.mirrors(), state))

    async def probe(self) -> None:
        """Raise unless a coordinator answers that leads or can reach the leader."""
        request = coordinator_pb2.GetShardMapRequest(if_version_gt=2**63 - 1)
        await self._send(coordinator_pb2_grpc.CoordinatorStub, lambda stub: stub.GetShardMap, request)

    async def announce(self, admin: gateways_pb2.AdminService, *, leaving: bool = False) -> None:
        """Notify the coordinators that this admin service runs, or that it stops."""
        request = gateways_pb2.AnnounceAdminRequest(admin=admin, leaving=leaving)
        await self._send(gateways_pb2_grpc.GatewaysStub, lambda stub: stub.AnnounceAdmin, request)

    async def end_archives(self) -> Sequence[str]:
        """Stop expecting the archives that no admin service writes. Returns their places."""
        request = gateways_pb2.EndArchivesRequest()
        return list((await self._write(gateways_pb2_grpc.GatewaysStub, "EndArchives", request)).places)

    async def roster(self) -> roster_pb2.RosterStatus:
        return await self._send(roster_pb2_grpc.RosterChangesStub, lambda stub: stub.Get, roster_pb2.GetRosterRequest())

    async def change_roster(self, method: str, request: Any) -> Any:
        """Call the method of the service `RosterChanges` with this name."""
        return await self._write(roster_pb2_grpc.RosterChangesStub, method, request)

    async def machines(self) -> machines_pb2.MachineList:
        return await self._send(
            machines_pb2_grpc.MachinesStub, lambda stub: stub.List, machines_pb2.ListMachinesRequest()
        )

    async def retire_machine(self, machine: str) -> machines_pb2.Machine:
        request = machines_pb2.RetireMachineRequest(machine=machine)
        return await self._send(machines_pb2_grpc.MachinesStub, lambda stub: stub.Retire, request)

    async def shrink_by_machine(self, machine: str) -> machines_pb2.Machine:
        request = machines_pb2.RetireMachineRequest(machine=machine)
        return await self._send(machines_pb2_grpc.MachinesStub, lambda stub: stub.Shrink, request, takes_long=True)

    async def finish_upgrade(self) -> upgrades_pb2.FinishUpgradeResponse:
        request = upgrades_pb2.FinishUpgradeRequest()
        return await self._send(upgrades_pb2_grpc.UpgradesStub, lambda stub: stub.Finish, request, takes_long=True)

    async def add_console_code(self, code_id: str) -> None:
        """Have the leading coordinator keep the id of a new code. If this raises, do not use the id: it is not retried,
        since two leaders could then both have it."""
        await self._write(gateways_pb2_grpc.GatewaysStub, "AddConsoleCode", gateways_pb2.ConsoleCode(code_id=code_id))

    async def redeem_console_code(self, code_id: str) -> bool:
        """Whether the leading coordinator had this id, which it forgets."""
        request = gateways_pb2.ConsoleCode(code_id=code_id)
        reply = await self._send(gateways_pb2_grpc.GatewaysStub, lambda stub: stub.RedeemConsoleCode, request)
        return bool(reply.redeemed)

    async def merge_ended_sessions(self, record: gateways_pb2.EndedSessions) -> gateways_pb2.EndedSessions:
        """Add this record of the console's sign-outs to the cluster's, and return that."""
        return await self._send(gateways_pb2_grpc.GatewaysStub, lambda stub: stub.MergeEndedSessions, record)

    async def decisions(self, request: cluster_pb2.ListDecisionsRequest) -> cluster_pb2.ListDecisionsResponse:
        """Decisions of the coordinators, with their reasons."""
        return await self._send(cluster_pb2_grpc.ClusterStub, lambda stub: stub.ListDecisions, request)

    async def explain(self, shard_id: str) -> cluster_pb2.ExplainShardResponse:
        """Why a shard is as it is, and what happens to it next."""
        request = cluster_pb2.ExplainShardRequest(shard_id=shard_id)
        return await self._send(cluster_pb2_grpc.ClusterStub, lambda stub: stub.ExplainShard, request)

    async def operations(self, request: operator_pb2.ListJobsRequest) -> operator_pb2.ListJobsResponse:
        """Operations and their progress."""
        return await self._send(operator_pb2_grpc.OperatorStub, lambda stub: stub.ListJobs, request)

    async def unfinished(self) -> operator_pb2.ListUnfinishedResponse:
        """Tables that are only partly restored."""
        request = operator_pb2.ListUnfinishedRequest()
        return await self._send(operator_pb2_grpc.OperatorStub, lambda stub: stub.ListUnfinished, request)

    async def gateways(self) -> gateways_pb2.GatewayList:
        """The gateways and admin services that have announced themselves lately, and those that have fallen silent."""
        request = gateways_pb2.ListGatewaysRequest()
        return await self._send(gateways_pb2_grpc.GatewaysStub, lambda stub: stub.List, request)

    async def nodes(self) -> Sequence[coordinator_pb2.NodeRecord]:
        """The storage nodes, without the shards."""
        request = coordinator_pb2.ListNodesRequest()
        listed: coordinator_pb2.ListNodesResponse = await self._send(
            coordinator_pb2_grpc.CoordinatorStub, lambda stub: stub.ListNodes, request
        )
        return listed.nodes

    async def resolve_shard(self, key: bytes) -> coordinator_pb2.ResolveShardResponse:
        request = coordinator_pb2.ResolveShardRequest(key=key)
        return await self._send(coordinator_pb2_grpc.CoordinatorStub, lambda stub: stub.ResolveShard, request)

    async def create_table(self, request: tables_pb2.CreateWithOptionsRequest) -> tables_pb2.CreateTableResponse:
        """Return the table when its shards have leaders. The caller sets `table.token` to a new random text. By this
        text the coordinators recognise a repeated request, which succeeds and creates nothing. Without it, a repeat
        raises AlreadyExists if the first request has created the table."""
        return await self._send(
            tables_pb2_grpc.TablesStub, lambda stub: stub.CreateWithOptions, request, takes_long=True
        )

    async def drop_table(self, table_id: str) -> tables_pb2.DropTableResponse:
        """Return when the table accepts no more writes. Raises NotFound if the table does not exist. Once the request
        was repeated, a missing table counts as dropped, because an earlier attempt may have done that."""
        tries = 0

        def drop(stub: Any) -> Any:
            nonlocal tries
            tries += 1
            return stub.Drop

        request = tables_pb2.DropTableRequest(table_id=table_id)
        try:
            return await self._send(tables_pb2_grpc.TablesStub, drop, request, takes_long=True)
        except NotFound:
            if tries == 1:
                raise
            return tables_pb2.DropTableResponse(table_id=table_id, map_version=(await self.state()).map_version)

    async def set_table_options(self, name: str, options: OptionValues) -> tables_pb2.SetTableOptionsResponse:
        """Return when the nodes of the table enforce the options. A DEAD one is waited for only if it leads there."""
        request = tables_pb2.AlterTableRequest(name=name, options=encode_options(options))
        return await self._send(tables_pb2_grpc.TablesStub, lambda stub: stub.Alter, request, takes_long=True)

    async def sizes(self, table_id: str = "") -> sizes_pb2.ReadSizesResponse:
        """The sizes and rates of all tables, or of one table and its shards."""
        request = sizes_pb2.ReadSizesRequest(table_id=table_id, with_shards=bool(table_id))
        return await self._send(sizes_pb2_grpc.SizesStub, lambda stub: stub.Read, request)

    async def mirrors(self) -> mirror_pb2.ListMirrorsResponse:
        """Tables that follow tables of another cluster."""
        request = mirror_pb2.ListMirrorsRequest()
        return await self._send(mirror_pb2_grpc.MirrorsStub, lambda stub: stub.List, request)

    async def change_mirror(self, method: str, request: Any) -> mirror_pb2.MirrorResponse:
        """Request an idempotent change of a mirror. `method` is the name of a method of
        the service `Mirrors`."""
        reply: mirror_pb2.MirrorResponse = await self._send(
            mirror_pb2_grpc.MirrorsStub, lambda stub: getattr(stub, method), request, takes_long=True
        )
        return reply

    async def credentials(self) -> access_pb2.AccessState:
        """The credentials and their permissions. Changes of the last half second may be missing."""
        return (await self._access_news(access_pb2.WatchRequest())).state

    async def dated_credentials(self) -> access_pb2.AccessNews:
        """With every acknowledged change, and a date. A date before a map that this client had seen proves a
        rollback, so the client then accepts the older map."""
        seen_version = self.seen_version
        news = await self._access_news(access_pb2.WatchRequest(dated=True))
        if news.date.time_ms and news.date.map_version < seen_version:
            self.seen_version = news.date.map_version
        return news

    async def _access_news(self, request: access_pb2.WatchRequest) -> access_pb2.AccessNews:
        async def fetch(connection: Channel, timeout_s: float) -> access_pb2.AccessNews:
            stub = access_pb2_grpc.AccessStub(connection.grpc)
            call = stub.Watch(request, timeout=timeout_s, metadata=connection.metadata)
            try:
                if isinstance(news := await call.read(), access_pb2.AccessNews):
                    return news
            finally:
                call.cancel()
            raise Unavailable("the coordinator closed the stream of credentials")

        return await self._call(fetch, repeatable=True)

    async def credential_log(self) -> cluster_pb2.ListDecisionsResponse:
        """The last thousand changes of credentials with their authors, oldest first."""
        return await self._send(access_pb2_grpc.AccessStub, lambda stub: stub.Log, access_pb2.LogRequest())

    async def change_credential(self, method: str, request: Any) -> access_pb2.ChangeReply:
        """Send a change of credentials. `method` is the name of a method of the service `Access`. A change that is sent
        twice is done once, or refused the second time."""
        reply: access_pb2.ChangeReply = await self._write(access_pb2_grpc.AccessStub, method, request)
        return reply

    async def order(self, method: str, request: Any) -> Any:
        """Send an operator's command. `method` is the name of a method of the service `Operator`. A refusal raises its
        error."""
        return _accepted(await self._write(operator_pb2_grpc.OperatorStub, method, request))

    async def report(self, method: str, request: Any) -> Any:
        """Send a report about an operation to the service `Operator`. The reply says whether the operation still
        runs. A report has no author, though an operator started the operation."""
        ordered_by = REQUESTED_BY.set("")
        try:
            return await self._write(operator_pb2_grpc.OperatorStub, method, request)
        finally:
            REQUESTED_BY.reset(ordered_by)

    async def write(self, method: str, request: Any) -> Any:
        """Change the cluster. `method` is the name of a method of the service `Coordinator`. A refusal raises its
        error."""
        return _accepted(await self._write(coordinator_pb2_grpc.CoordinatorStub, method, request))

    async def set_node_status(self, node_id: str, name: str) -> None:
        """SUSPECT and DEAD stay until an operator sets ALIVE or registers the node again; then heartbeats decide."""
        if name not in ("ALIVE", "SUSPECT", "DEAD"):
            raise InvalidArgument(f"status: send ALIVE, SUSPECT or DEAD as plain text, not {name[:32]!r}")
        status = coordinator_pb2.NodeStatus.Value(name)
        await self.write("SetNodeStatus", coordinator_pb2.SetNodeStatusRequest(node_id=node_id, status=status))

    async def _write(self, stub: Callable[[grpc.aio.Channel], Any], method: str, request: Any) -> Any:
        return await self._send(stub, lambda service: getattr(service, method), request, repeatable=False)

    def _check_not_older(self, state: coordinator_pb2.ClusterState, address: str) -> None:
        if state.cluster_id != self._seen_cluster:
            if self._seen_cluster:
                self.seen_version = 0  # another cluster has taken the place of the old one
            self._seen_cluster = state.cluster_id
        self._check_version(state.map_version, address)
        self.seen_version = state.map_version

    def _check_version(self, version: int, address: str) -> None:
        if version < self.seen_version:
            raise Unavailable(f"coordinator {address} is behind: it has map version {version}, not {self.seen_version}")

    async def _send(
        self,
        stub: Callable[[grpc.aio.Channel], S],
        method: Callable[[S], Callable[..., Awaitable[R]]],
        request: object,
        *,
        repeatable: bool = True,
        takes_long: bool = False,
    ) -> R:
        """Send a request. `method` picks a method of the stub; `_call` explains the others."""

        async def send(connection: Channel, timeout_s: float) -> R:
            kept = self._link.stub(stub, connection.address)
            return await method(kept)(request, timeout=timeout_s, metadata=connection.metadata)

        reply = await self._call(send, repeatable=repeatable, takes_long=takes_long)
        self.seen_version = max(self.seen_version, getattr(reply, "map_version", 0))
        return reply

    async def _call(self, call: Call[R], *, repeatable: bool, takes_long: bool = False) -> R:
        """Call the coordinators, with failover, until the request timeout.

        `repeatable`: the request is idempotent. `takes_long`: one attempt may use all the time, as it may for any
        request that cannot be retried. A change that an attempt may have made fails with that attempt's Timeout, not
        with the Unavailable of a later one.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self._request_timeout_s
        is_quick = repeatable and not takes_long

        async def attempt(connection: Channel, timeout_s: float) -> R:
            try:
                return await call(connection, timeout_s)
            except grpc.aio.AioRpcError as failure:
                error = from_rpc_error(failure)
                who = f"coordinator {connection.address}"
                if isinstance(error, Unavailable | Timeout):
                    raise type(error)(f"{who}: {error.message}", error.info) from failure
                if isinstance(error, Unauthenticated | PermissionDenied):
                    raise RefusedByCoordinator(f"{who} refuses this service's internal token") from failure
                raise

        try:
            return await self._link.call_until(
                attempt,
                lambda: deadline - loop.time(),
                retry_unknown=(Timeout,) if repeatable else (),
                attempt_s=self._call_timeout_s if is_quick else self._request_timeout_s,
            )
        except NotServed as failures:
            if not is_quick:
                raise _failure_of_change(failures) from None
            # Whether such a request was carried out does not matter, and a refusal says more than a timeout.
            reason = failures.refused or failures.unreached or failures.last
            raise Unavailable(
                f"{NO_LEADER}: {reason.message}", ErrorInfo(ErrorReason.NO_COORDINATOR), leader_hint=reason.leader_hint
            ) from None


def _failure_of_change(failures: NotServed) -> ServiceError:
    """The error for a change that no coordinator has confirmed. While they have no leader, the last attempt ends at
    the deadline, with an error that says nothing about the cause."""
    refused = failures.refused
    if refused is None and failures.unknown is None:
        return Unavailable(f"{NO_LEADER}: {failures.last.message}", ErrorInfo(ErrorReason.NO_COORDINATOR))
    if not isinstance(refused, NotLeader) or refused.leader_hint or isinstance(failures.unknown, Unfinished):
        return failures.unknown or failures.last
    if failures.unknown is None:
        return Unavailable(NO_QUORUM, ErrorInfo(ErrorReason.NO_COORDINATOR))
    return Timeout(NO_QUORUM)


def _accepted(reply: Any) -> Any:
    """The reply. Raises the error of a refusal. One without a code is a conflict: KvDB's coordinators give none."""
    if reply.success:
        return reply
    code = reply.rejection.code if reply.HasField("rejection") else "ALREADY_EXISTS"
    raise _REJECTIONS.get(code, PreconditionFailed)(
        reply.message or "the coordinators refused the change without a reason",
        ErrorInfo(reply.rejection.reason, reply.rejection.field),
    )
