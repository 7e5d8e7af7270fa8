"""Whether a process can be restarted now. For a storage node, the nodes that share shards with it are asked, and for a
coordinator, the other coordinators. A gateway can be restarted once the coordinators know it. No process
can while it has rejected a file that its next start needs, or while `flotta server` reports that its machine would
not start.

The shard map alone is not enough: a node that restarted a second ago is ALIVE there, though its replicas still lack
entries.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from typing import Final

from flotta_cluster.errors import NotFound
from flotta_proto.flotta import operator_pb2
from flotta_proto.kvdb import coordinator_pb2
from flotta_runtime.security.loopback import host_of

from flotta_admin.cluster.coordinator import CoordinatorClient
from flotta_admin.cluster.node_clients import NodeCommands
from flotta_admin.models.checks import MayRestart
from flotta_admin.operations import restart_rules as rules
from flotta_admin.operations.coordinator_recovery import RecoveryCommands

MACHINE: Final = "machine:"  # a prefix, because a node or coordinator may be named after its machine


async def may_restart(
    coordinators: CoordinatorClient, orders: NodeCommands, recovery_commands: RecoveryCommands, name: str
) -> MayRestart:
    """Decide whether a process or machine can be restarted now.

    `name`: id of a storage node or a coordinator, address of a gateway, or `machine:NAME`. What every restart of the
    process interrupts is only a remark: the only gateway may be restarted, and so may a node of a table that is to have
    fewer than three replicas.
    """
    state = await coordinators.state_with_notices(all_tables=True)
    notes = await coordinators.notes()

    def answer(name: str, kind: str, verdict: rules.Verdict, hosts: Collection[str]) -> MayRestart:
        reasons = [*rules.machine_obstacles(notes, hosts), *verdict.reasons]
        return MayRestart(name=name, kind=kind, may_restart=not reasons, reasons=reasons, remarks=verdict.remarks)

    machines = {node_id: MACHINE + node.detail.machine for node_id, node in state.nodes.items() if node.detail.machine}
    on_machine = sorted(node_id for node_id, machine in machines.items() if machine == name)
    if on_machine or name in state.nodes:
        neighbours = rules.neighbours(state, *on_machine or [name])
        answers = await asyncio.gather(*(_behind(orders, state, *neighbour) for neighbour in neighbours.items()))
        behind = dict(zip(neighbours, answers, strict=True))
        running = await coordinators.operations(operator_pb2.ListJobsRequest())
        if on_machine:
            host = name.removeprefix(MACHINE)
            return answer(host, "machine", rules.of_machine(state, on_machine, behind, running.jobs), {host})
        verdict = rules.of_node(state, name, behind, running.jobs)
        return answer(name, "storage node", verdict, {state.nodes[name].detail.machine})
    surveys = await recovery_commands.surveys()
    if name in {*surveys, *(voter for survey in surveys.values() for voter in survey.voters)}:
        peers = (peer for survey in surveys.values() for peer in survey.peers)
        hosts = {host_of(peer.address) for peer in peers if peer.node_id == name}
        return answer(name, "coordinator", rules.of_coordinator(surveys, name), hosts)
    listed = await coordinators.gateways()
    gateways = [gateway.address for gateway in listed.gateways]
    if name in gateways or (listed.incomplete and _is_address(name)):
        return answer(name, "gateway", rules.of_gateway(listed.gateways, name), {host_of(name)})
    names = [*sorted(state.nodes), *sorted(surveys), *sorted(set(gateways)), *sorted(set(machines.values()))]
    known = ", ".join(names[:12])
    raise NotFound(f"there is no process {name[:128]!r}; choose one of {known}")


def _is_address(name: str) -> bool:
    host, _, port = name.rpartition(":")
    return bool(host) and port.isdecimal() and not name.startswith(MACHINE)


async def _behind(
    orders: NodeCommands, state: coordinator_pb2.ClusterState, node_id: str, shard_ids: list[str]
) -> rules.Behind:
    """What the replicas of these shards on a node lack."""
    node = state.nodes.get(node_id)
    if node is None:
        return {"": "it is not on the map"}
    if node.status != coordinator_pb2.ALIVE:
        return {"": f"it is {coordinator_pb2.NodeStatus.Name(node.status)}"}
    if stall := rules.stall_reason(node.detail.notices):
        return dict.fromkeys(shard_ids, stall)
    answer = await orders.caught_up(node.address, shard_ids)
    if isinstance(answer, str):
        return {"": f"it is not responding: {answer}"}
    return {shard.shard_id: f"{node_id} is catching up: {shard.reason}" for shard in answer.behind}
