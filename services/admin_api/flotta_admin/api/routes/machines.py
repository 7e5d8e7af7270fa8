"""/admin/machines: list and retire the machines that `flotta server` runs."""

from __future__ import annotations

from typing import Annotated

from fastapi import APIRouter, Path
from flotta_proto.flotta import machines_pb2 as pb

from flotta_admin.api.routes import BAD_REQUEST, CONFLICT, COORDINATOR, error_response
from flotta_admin.context import Context
from flotta_admin.models.machines import Machine, Machines

MachinePath = Annotated[str, Path(min_length=1, max_length=255, description="The machine's name, host or node id.")]


def router(context: Context) -> APIRouter:
    routes = APIRouter(prefix="/admin", tags=["cluster"], responses={**COORDINATOR, 412: CONFLICT[412]})

    @routes.get("/machines")
    async def list_machines() -> Machines:
        """List the machines of a cluster that `flotta server` runs."""
        listed = await context.coordinators.machines()
        return Machines(machines=[_machine(machine) for machine in listed.machines])

    @routes.post("/machines/{machine}/retire", responses={**BAD_REQUEST, 404: error_response("Machine not found.")})
    async def retire_machine(machine: MachinePath) -> Machine:
        """Start moving all roles off a machine. A running one is rejected unless others can take them. A lost one waits
        for its replacement. The request can be retried."""
        return _machine(await context.coordinators.retire_machine(machine))

    @routes.post("/machines/{machine}/shrink", responses={**BAD_REQUEST, 404: error_response("Machine not found.")})
    async def shrink_by_machine(machine: MachinePath) -> Machine:
        """Start retiring a machine that gets no replacement, and reduce five coordinators to three if too few
        machines remain. Rejected if a disk would overfill, or a quorum be at risk. The request can be retried."""
        return _machine(await context.coordinators.shrink_by_machine(machine))

    return routes


def _machine(machine: pb.Machine) -> Machine:
    return Machine(
        name=machine.name,
        host=machine.host,
        state=pb.Machine.State.Name(machine.state),
        alive=machine.alive,
        coordinator=machine.coordinator,
        replicas=machine.replicas,
        waiting_for=machine.waiting_for,
    )
