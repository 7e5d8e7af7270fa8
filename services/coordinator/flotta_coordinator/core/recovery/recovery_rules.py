"""Rules for recoveries from lost disks: who may continue alone.

 - `why_shard_keeps_waiting`: a shard continues from one replica (`recovery_transitions.py`).
 - `why_not_alone`: one coordinator continues without a quorum (`flotta_coordinator/recovery/coordinator_recovery.py`).
 - `why_not_replaced`: the coordinators continue without one of them (`flotta_coordinator/api/recovery_service.py`).

The first two lose acknowledged writes that the survivor lacks. So they are refused unless a quorum is lost, or, for
coordinators, has only an outdated copy of the log. A storage node counts as lost after `lost_after_ms` as DEAD, and a
silent coordinator if the operator calls it lost, even if they are only switched off.

The third loses nothing. It needs a quorum both with and without the lost coordinator: with it to commit its removal,
without it to continue.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass

from flotta_consensus.api import Members
from flotta_consensus.quorum import can_elect, has_quorum, keeps_quorum, quorum
from flotta_proto.flotta.roster_pb2 import CoordinatorIdentity, RosterSurvey

from flotta_coordinator.core.commands.shard_commands import RecoverShard
from flotta_coordinator.core.commands.table_commands import DropLostTable
from flotta_coordinator.core.messages import count, seconds
from flotta_coordinator.core.recovery.coordinator_transitions import roster_version_floor
from flotta_coordinator.core.state import ClusterState, NodeStatus, Recoveries, Roster, Shard


def is_lost(state: ClusterState, node_id: str, command: RecoverShard | DropLostTable, now_ms: int) -> bool:
    """Has the node been DEAD for long enough, by the recorded time and (`unsure`) by the leader's monotonic clock? That
    clock alone decides for `lost` nodes, whose records may have changed since, for example by a drain. A removed
    node is lost, too."""
    node = state.nodes.get(node_id)
    if node is None:
        return True
    recorded = now_ms - node.changed_ms >= command.lost_after_ms and node_id not in command.unsure
    return node.status is NodeStatus.DEAD and (recorded or node_id in command.lost)


def why_shard_keeps_waiting(
    state: ClusterState, shard: Shard, command: RecoverShard | DropLostTable, now_ms: int
) -> str:
    """Why the shard must neither continue from one replica nor be abandoned; empty if it may."""
    members = [member.node_id for member in shard.members]
    left = [node_id for node_id in members if not is_lost(state, node_id, command, now_ms)]
    if not has_quorum(len(left), len(members)):
        return ""
    reasons = []
    for node_id in left:
        status = state.nodes[node_id].status
        limit = seconds(command.lost_after_ms)
        reasons.append(f"{node_id} is {status.name}" + (f" for less than {limit}" if status is NodeStatus.DEAD else ""))
    return (
        f"{shard.shard_id} needs {quorum(len(members))} of its {count(len(members), 'replica')} and can still have "
        f"them: {', '.join(reasons)}; bring them back, which loses nothing"
    )


SILENT = None
UNREADABLE = ""  # something answers, but not as a coordinator of this release with this token
Answer = RosterSurvey | str | None


def is_given_up(recoveries: Recoveries, cluster_id: str, directory: CoordinatorIdentity) -> bool:
    """Did the coordinators continue without this data directory?"""
    if not directory.node_num or directory.cluster_id != cluster_id:
        return False
    if any((seat.node_num, seat.store_id) == (directory.node_num, directory.store_id) for seat in recoveries.seats):
        return False
    if directory.generation < recoveries.generation and directory.roster_version > roster_version_floor(recoveries):
        return False  # it has no state yet, and was added by an entry that is not applied here
    mine = (recoveries.generation, recoveries.recovered_ms)
    theirs = (directory.generation, directory.recovered_ms)
    return mine > theirs or (mine == theirs and directory.node_num in recoveries.replaced)


def decides_alone(roster: Roster, members: Members) -> bool:
    """Is there one coordinator, while any that are being added do not vote yet?"""
    return len(roster.members) == 1 and len(members.voters) == 1 and not members.outgoing


def is_older_copy(roster: Roster, members: Members, leader: CoordinatorIdentity, peer: CoordinatorIdentity) -> bool:
    """Does this leader run on a copy of its data directory from before coordinators were added? A sole coordinator
    commits every entry itself, so no peer can know a newer roster than the one in its log."""
    if not decides_alone(roster, members) or peer.cluster_id != leader.cluster_id:
        return False
    is_current = (peer.generation, peer.recovered_ms) >= (leader.generation, leader.recovered_ms)
    return is_current and peer.roster_version > roster.version


def why_not_alone(
    name: str, mine: RosterSurvey, heard: Mapping[str, Answer], gone: Collection[str], given_up: Collection[str]
) -> str:
    """Why the coordinator `name` must not continue alone; empty if it may. `heard`: what the others answered when
    `name` itself asked them. `gone`: coordinators that the operator calls lost. `given_up`: coordinators that answered
    the operator, and that are given up; none of them has a more complete log."""
    if mine.leader_id:
        return f"the coordinators have a quorum: {name} is in contact with the leader, {mine.leader_id}"
    answers = {other: said for other, said in sorted(heard.items()) if said is not SILENT}
    for other, said in answers.items():
        if other in gone:
            return f"{other} is not lost: it responds to {name}"
        if not isinstance(said, RosterSurvey):
            text = "but not as a coordinator of this release and cluster"
            return f"{other} responds to {name}, {text}: start it like the others, or stop it permanently"
        if other not in given_up:
            return f"{other} now responds to {name}: retry the request"
        if said.leader_id:
            return f"the coordinators have a quorum: {other} is in contact with the leader, {said.leader_id}"
        if _log_end(said) > _log_end(mine):
            return f"{other} now has a more recent log than {name}: retry the request"
    # A quorum of outdated copies serves nothing, and may be recovered.
    if not mine.outdated and can_elect(mine.voters, mine.outgoing, {name, *answers}):
        return "the responding coordinators form a quorum: they will elect a leader on their own"
    if silent := sorted(heard.keys() - answers.keys() - {*gone}):
        verb = "does" if len(silent) == 1 else "do"
        text = "restart them, or list the permanently lost ones with --gone (in the API: gone)"
        return f"{', '.join(silent)} {verb} not respond to {name}: {text}"
    return ""


def _log_end(survey: RosterSurvey) -> tuple[int, ...]:
    """The most complete log has the greatest tuple, as in an election."""
    return survey.identity.generation, survey.identity.recovered_ms, survey.last_term, survey.last_index


@dataclass(frozen=True, slots=True)
class CoordinatorsSeen:
    """The coordinators as their leader sees them, when one of them is to be replaced."""

    leader: str
    voters: int  # how many vote now
    staying: frozenset[str]  # voters that were not replaced before
    in_touch: frozenset[str]  # the leader, and those that follow it
    answers: bool  # the coordinator in question answers, and reports no other data directory than the known one
    heard: bool  # it was heard lately, even if it does not answer


def why_not_replaced(name: str, seen: CoordinatorsSeen) -> str:
    """Why the coordinator `name` must not be replaced now; empty if it may."""
    leader = seen.leader
    if name == leader:
        return f"{name} is not lost: it is the coordinator leader"
    if seen.answers:
        return f"{name} is not lost: it responds to {leader}"
    if seen.heard:
        return f"{leader} heard from {name} a moment ago: if it stays down, retry in a few seconds"
    staying = seen.staying - {name}
    here = staying & seen.in_touch
    if keeps_quorum(seen.voters, staying, here):
        return ""
    silent = ", ".join(sorted(staying - here))
    return f"without {name}, the responding coordinators do not form a quorum: start {silent} first"
