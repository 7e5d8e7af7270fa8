"""`flotta.cluster.v1.Roster`: recovery of the coordinators, and replacement of one of them."""

from __future__ import annotations

from flotta_cluster.errors import PreconditionFailed
from flotta_proto.flotta import roster_pb2 as pb
from flotta_proto.flotta import roster_pb2_grpc
from flotta_runtime.security.requested_by import ORDERED_BY, author_of

from flotta_coordinator.core.commands.coordinator_commands import AdmitCoordinator
from flotta_coordinator.member import Context, CoordinatorMember, at_leader, reply_of, require_text
from flotta_coordinator.recovery.coordinator_recovery import QuorumRecovery
from flotta_coordinator.recovery.replacement import replace_coordinator


class RecoveryService(roster_pb2_grpc.RosterServicer):
    def __init__(self, member: CoordinatorMember, recovery: QuorumRecovery) -> None:
        self._member = member
        self._recovery = recovery

    async def Survey(self, request: pb.RosterSurveyRequest, context: Context) -> pb.RosterSurvey:
        return await self._recovery.survey(getattr(request, "from"))

    async def Seize(self, request: pb.SeizeRosterRequest, context: Context) -> pb.SeizeRosterResponse:
        ORDERED_BY.set(author_of(context.invocation_metadata()))
        return await self._recovery.recover(request)

    @at_leader()
    async def Replace(self, request: pb.ReplaceCoordinatorRequest, context: Context) -> pb.ReplaceCoordinatorResponse:
        name, place = request.node_id, self._place_of(request.node_id)
        await self._member.ready_session()
        message = await replace_coordinator(self._member, self._recovery, name, place, dry_run=request.dry_run)
        return pb.ReplaceCoordinatorResponse(message=message)

    @at_leader(check=lambda request: require_text("store_id", request.store_id))
    async def Admit(self, request: pb.AdmitCoordinatorRequest, context: Context) -> pb.AdmitCoordinatorResponse:
        place = self._place_of(request.node_id)
        await self._member.ready_session()
        command = AdmitCoordinator(request.node_id, place, request.store_id)
        admitted = reply_of(await self._member.pipeline.submit(command))
        cluster_id = self._member.store.state().cluster_id
        return pb.AdmitCoordinatorResponse(cluster_id=cluster_id, node_num=admitted.node_num)

    def _place_of(self, node_id: str) -> int:
        names = [name for name, _ in self._member.coordinators.members]
        if node_id not in names:
            raise PreconditionFailed(f"node_id: the coordinators are {', '.join(names)}, not {node_id[:64]}")
        return names.index(node_id) + 1
