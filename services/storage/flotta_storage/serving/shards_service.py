"""flotta.storage.v1.Shards over gRPC: streams of requests from 0.10.0's smart clients, and calls of other nodes and of
operators.

Invariants of a stream:
- A frame takes all replies that wait, as many as fit.
- While more than `UNSENT_BYTES_MAX` wait to be sent, at most one further frame is read.
- A client that half-closes the stream still gets every reply.
- A broken stream drops the replies that wait on it.
"""

from __future__ import annotations

import asyncio
from typing import Any, Final

import grpc.aio
from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import NotFound, Unavailable
from flotta_consensus.api import Committed, ReadReady, StateCorrupt
from flotta_proto.flotta import cross_shard_pb2
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.flotta.storage_pb2_grpc import ShardsServicer

from flotta_storage.backend import Backend
from flotta_storage.deletion.expire_command import expire_payload
from flotta_storage.merge.source_pages import page_response
from flotta_storage.replicas.digest import digest
from flotta_storage.replicas.holds import RESHAPING
from flotta_storage.replicas.replica_table import ReplicaTable
from flotta_storage.replicas.stamps import Stamps
from flotta_storage.requests.connection import STOPPING, UNSENT_BYTES_MAX, Connections
from flotta_storage.requests.replies import NOT_SERVING
from flotta_storage.serving.closed_tables import Handler, checks_credentials

BARRIER_TIMEOUT_MS: Final = 3_000
FENCE_TIMEOUT_MS: Final = 800  # time for an entry after the read barrier; the node that asks waits for both
GREETING = (("x-flotta-accepted", "1"),)


class _FrameStream:
    """One stream of requests: a task that reads and one that writes."""

    def __init__(self, handler: Handler, connections: Connections, context: grpc.aio.ServicerContext[Any, Any]) -> None:
        self._handler = handler
        self._context = context
        self._wake = asyncio.Event()
        self._sent = asyncio.Event()
        self.connection = connections.open(self._wake.set)

    async def read(self) -> None:
        """Read frames until the client half-closes the stream and has every reply."""
        connection = self.connection
        asked = 0
        while (frame := await self._context.read()) is not grpc.aio.EOF:
            asked += len(frame.operations)
            self._handler.handle(frame.operations, connection.answer)
            while connection.unsent_bytes > UNSENT_BYTES_MAX:
                await self._progress()
        while connection.answered < asked or connection.unsent_bytes:
            await self._progress()

    async def write(self) -> None:
        """Send replies until cancelled."""
        while True:
            await self._wake.wait()
            self._wake.clear()
            while (frame := self.connection.take()) is not None:
                await self._context.write(frame)
                self.connection.sent()
                self._sent.set()

    async def _progress(self) -> None:
        self._sent.clear()
        await self._sent.wait()


class ShardsService(ShardsServicer):
    """The gRPC service of a storage node, for other processes of the cluster.

    There is no `backend` before the node serves. Until then, `MembershipOf` answers `known=False`, and all other
    requests are refused as UNAVAILABLE.
    """

    def __init__(
        self,
        handler: Handler,
        unchecked: Handler,
        replicas: ReplicaTable,
        connections: Connections,
        stamps: Stamps,
    ) -> None:
        self._handler = handler
        self._unchecked = unchecked
        self._replicas = replicas
        self._connections = connections
        self._stamps = stamps
        self.backend: Backend | None = None

    def _open_backend(self) -> Backend:
        if self.backend is None:
            raise Unavailable(NOT_SERVING)
        return self.backend

    async def Execute(  # type: ignore[override]  # the reader-writer form that grpc.aio also takes
        self, requests: object, context: grpc.aio.ServicerContext[Any, Any]
    ) -> None:
        if self._connections.leaving:
            raise Unavailable(STOPPING, ErrorInfo(ErrorReason.STOPPING))
        # Clients send nothing before this greeting, so a refused stream leaves no request in doubt.
        await context.send_initial_metadata(GREETING)
        handler = self._handler if checks_credentials(context.invocation_metadata()) else self._unchecked
        stream = _FrameStream(handler, self._connections, context)
        reader = asyncio.create_task(stream.read(), name="execute.read")
        writer = asyncio.create_task(stream.write(), name="execute.write")
        try:
            await asyncio.wait((reader, writer), return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in (reader, writer):
                task.cancel()
            ended = await asyncio.gather(reader, writer, return_exceptions=True)
            self._connections.close(stream.connection)
        for error in ended:
            if isinstance(error, Exception):
                raise error

    async def MembershipOf(self, request: pb.MembershipRequest, context: object) -> pb.MembershipResponse:
        """Whether a replica is a member of its shard. Only the shard's leader knows, after a read barrier.

        The asking node deletes its replica if the answer is no. So the answer is no only once an entry after the
        configuration is committed, too: a quorum has durably learned by then that the configuration is committed.
        Before that, a power cut could bring the old configuration back, whose voters the shard would need again.
        """
        backend = self.backend
        replica = self._replicas.of_group(request.group_id)
        if backend is None or replica is None:
            return pb.MembershipResponse(known=False)
        host = backend.host
        outcome = await host.read_barrier(request.group_id, BARRIER_TIMEOUT_MS)
        if not isinstance(outcome, ReadReady) or not host.is_leader(request.group_id):
            return pb.MembershipResponse(known=False)
        member = request.replica_id in replica.machine.members()
        if not member:
            fence = await host.propose(request.group_id, expire_payload(0, 0), FENCE_TIMEOUT_MS)
            if not isinstance(fence, Committed):
                return pb.MembershipResponse(known=False)
            member = request.replica_id in replica.machine.members()
        return pb.MembershipResponse(known=True, member=member, applied_index=replica.machine.applied_index())

    async def Digest(self, request: pb.DigestRequest, context: object) -> pb.DigestResponse:
        host = self._open_backend().host
        if request.shard_id and self._replicas.of_shard(request.shard_id) is None:
            raise NotFound(f"shard_id: this node has no replica of {request.shard_id}", shard_id=request.shard_id)
        chosen = [replica for replica in self._replicas if not request.shard_id or replica.shard_id == request.shard_id]
        chosen.sort(key=lambda replica: replica.group)
        for replica in chosen:
            host.catch_up(replica.group)  # the digest of a leader has every write that was answered
        response = pb.DigestResponse()
        try:
            for replica in chosen:
                if self._replicas.of_group(replica.group) is replica:  # it can be removed while others are read
                    response.replicas.append(await digest(replica))
            return response
        except StateCorrupt as corruption:
            raise Unavailable(
                f"rows cannot be read: {corruption.strerror}", ErrorInfo(ErrorReason.CORRUPT), shard_id=request.shard_id
            ) from corruption

    async def Survey(self, request: pb.SurveyRequest, context: object) -> pb.SurveyResponse:
        """The state of this node's replica, whether or not it leads the shard."""
        backend = self._open_backend()
        replica = self._replicas.kept_of_shard(request.shard_id)
        status = await backend.host.status(replica.group) if replica is not None else None
        map_version = backend.watch.current.version
        repairs = backend.repairs
        if replica is None or status is None:
            return pb.SurveyResponse(map_version=map_version)
        state = replica.state()
        return pb.SurveyResponse(
            replica_id=replica.replica,
            group_id=replica.group,
            term=status.term,
            last_term=status.last_term,
            last_index=status.last_index,
            applied_index=replica.machine.applied_index(),
            epoch=state.epoch if state is not None else 0,
            leader_replica=status.leader,
            voters=status.membership.voters,
            outgoing=status.membership.voters_outgoing,
            shard_index=state.shard_index if state is not None else 0,
            shard_count=state.shard_count if state is not None else 0,
            map_version=map_version,
            copy=repairs.copy_of(replica.group) if repairs is not None else pb.SurveyResponse.NONE,
            damaged=repairs is not None and repairs.is_corrupt(replica.group),
        )

    async def Compact(self, request: pb.CompactRequest, context: object) -> pb.CompactResponse:
        """Order compactions, count those that wait, or drop them. Shards without a replica here are passed over: the
        caller's map may be a little older than this node's."""
        compactor = self._open_backend().compactor
        do = {pb.CompactRequest.ASK: compactor.left, pb.CompactRequest.DROP: compactor.drop}
        shards = frozenset(request.shard_ids)
        count = do.get(request.what, compactor.order)(shards)
        failure = compactor.failure(shards)
        return pb.CompactResponse(replicas=count, failure=failure, run=compactor.run_id)

    async def CaughtUp(self, request: pb.CaughtUpRequest, context: object) -> pb.CaughtUpResponse:
        """The voting replicas of this node, except for those whose leaders have just confirmed that they lack nothing.
        Shards without a replica here are passed over."""
        backend = self._open_backend()
        catching_up = backend.health.catching_up
        chosen = frozenset(request.shard_ids)
        # Before the barrier, because it may apply a range delete that the copy follows only in the next turn.
        if request.with_children and (unprepared := backend.copies.behind(request.shard_ids)):
            return pb.CaughtUpResponse(behind=unprepared)
        voters = [
            replica
            for replica in self._replicas
            if replica.replica in replica.machine.members().voters or not replica.machine.applied_index()
        ]
        lacking = await catching_up.confirm(voter for voter in voters if not chosen or voter.shard_id in chosen)
        behind = [pb.BehindReplica(shard_id=name, reason=reason) for name, reason in sorted(lacking.items())]
        return pb.CaughtUpResponse(behind=behind)

    async def Resolve(
        self, request: cross_shard_pb2.ResolveRequest, context: object
    ) -> cross_shard_pb2.ResolveResponse:
        return await self._open_backend().recovery.resolve(request)

    async def OpenParts(
        self, request: cross_shard_pb2.OpenPartsRequest, context: object
    ) -> cross_shard_pb2.OpenPartsResponse:
        return self._open_backend().recovery.open_parts(request)

    async def Follow(self, request: pb.FollowRequest, context: object) -> pb.FollowResponse:
        """A page of rows for the target of a merge, from this node's replica. It need not be the leader's: what a page
        says under a token stays true."""
        host = self._open_backend().host
        replica = self._replicas.of_group(request.group_id)
        if request.drain and replica is not None:
            self._replicas.hold(replica, RESHAPING, host.now_ms())
        try:
            return page_response(replica, request, self._stamps)
        except StateCorrupt:
            return pb.FollowResponse()  # the rows are corrupt here; another replica will lead
