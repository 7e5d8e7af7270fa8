"""/admin/coordinators: list, add and remove coordinators."""

from __future__ import annotations

from fastapi import APIRouter
from flotta_proto.flotta import roster_pb2 as pb

from flotta_admin.api.routes import BAD_REQUEST, CONFLICT, COORDINATOR
from flotta_admin.context import Context
from flotta_admin.models.roster import ChangeRosterRequest, MemberState, Roster, RosterMember


def router(context: Context) -> APIRouter:
    routes = APIRouter(prefix="/admin", tags=["cluster"], responses={**COORDINATOR, 412: CONFLICT[412]})

    @routes.get("/coordinators")
    async def list_coordinators() -> Roster:
        """List the coordinators, and the change in progress."""
        return _roster(await context.coordinators.roster())

    @routes.post("/coordinators/change", responses=BAD_REQUEST)
    async def change_coordinators(body: ChangeRosterRequest) -> Roster:
        """Start adding and removing coordinators. Every coordinator of the new roster must be running, the new
        ones with empty data directories. The cluster then cannot be rolled back to a release without this route."""
        request = pb.BeginRosterChangeRequest(add=body.add, remove=body.remove)
        return _roster(await context.coordinators.change_roster("Begin", request))

    @routes.post("/coordinators/cancel")
    async def cancel_coordinator_change() -> Roster:
        """Cancel the change of the coordinators. Rejected once the new coordinators vote."""
        return _roster(await context.coordinators.change_roster("Cancel", pb.CancelRosterChangeRequest()))

    return routes


def _roster(status: pb.RosterStatus) -> Roster:
    roster = status.roster
    before = {member.node_id: member.address for member in roster.members}
    after = {member.node_id: member.address for member in roster.target} or before

    def state_of(name: str) -> MemberState:
        if name not in before:
            return "JOINING"
        return "MEMBER" if name in after else "LEAVING"

    return Roster(
        version=roster.version,
        leader_id=status.leader_id,
        coordinators=[
            RosterMember(node_id=name, address=address, state=state_of(name), votes=name in status.voters)
            for name, address in (before | after).items()
        ],
        changing=bool(roster.target),
        waiting_for=status.waiting_for,
    )
