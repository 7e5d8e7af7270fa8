"""Recovery of the coordinators after their quorum is permanently lost, or has only an outdated log: one of them
continues alone. Otherwise `api/recovery_service.py` replaces a lost one. `core/recovery/recovery_rules.py` says when
either is allowed.

Before a coordinator continues alone, it asks the others itself. It then writes one frame to its log
(`RaftHost.recover_group`): a new replica id, a higher term, itself as the only voter, and the command that makes
counters and the map's version jump ahead. A coordinator that learns that it was removed exits, even if it leads.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping

import grpc
import grpc.aio
from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import PreconditionFailed, Timeout, Unavailable
from flotta_consensus.api import UnsafeRecovery, node_of, replica_id, sequence_of
from flotta_consensus.groups import Groups
from flotta_consensus.identity import Identity
from flotta_consensus.levels import LEVEL
from flotta_native import GroupStatus
from flotta_proto.flotta import roster_pb2 as pb
from flotta_proto.flotta import roster_pb2_grpc
from flotta_runtime.errors import DirectoryGivenUp, StartupError
from flotta_runtime.logging import get_logger
from flotta_runtime.rpc.server import Channel, Channels, Dial
from flotta_runtime.security.requested_by import REQUESTED_BY

from flotta_coordinator.core.commands.coordinator_commands import RecoverCoordinators
from flotta_coordinator.core.recovery.coordinator_transitions import holder_of
from flotta_coordinator.core.recovery.recovery_rules import (
    SILENT,
    UNREADABLE,
    Answer,
    decides_alone,
    is_given_up,
    is_older_copy,
    why_not_alone,
)
from flotta_coordinator.core.roster.reported_addresses import ReportedAddresses
from flotta_coordinator.core.state import Recoveries, Roster
from flotta_coordinator.group import GROUP
from flotta_coordinator.known_roster import roster_in, roster_message
from flotta_coordinator.member import CoordinatorMember
from flotta_coordinator.store import payload

ASK_TIMEOUT_MS = 1_000
RECONNECT_TIMEOUT_MS = 2_500  # outlasts a channel's backoff, in which a restarted coordinator would seem silent
SELF_ELECTION_MS = 10_000  # for the survivor to elect itself and be ready to serve, which takes some syncs
OBJECTIONS_MS = 5_000  # how often a coordinator that leads, or knows no leader, asks if it was given up
UNREACHABLE_CODES = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED)


class QuorumRecovery:
    """Recovers the coordinators after their quorum is permanently lost. Call `attach` once the host is open."""

    def __init__(self, member: CoordinatorMember, dial: Dial, identity: Callable[[], Identity]) -> None:
        self._member = member
        self._identity = identity
        self._host: Groups | None = None
        self._channels = Channels(dial)
        self.reported = ReportedAddresses()
        self._recovering = asyncio.Lock()
        self._log = get_logger("coordinator", node=member.coordinators.node_id)

    def attach(self, host: Groups) -> None:
        self._host = host
        self._member.leadership.before_session.append(self.check_before_leading)

    async def close(self) -> None:
        await self._channels.close()

    async def survey(self, asker: pb.CoordinatorIdentity) -> pb.RosterSurvey:
        """The state of this coordinator, with or without a quorum. `asker` may be empty."""
        member = self._member
        status = await self.status()
        state = member.store.state()
        await member.coordinators.learn(state.recoveries.roster)
        identity = self._self()
        if member.leadership.session is not None:
            await self._mark_if_older_than(asker)
        peers = [pb.RosterSurvey.Peer(node_id=name, address=address) for name, address in member.coordinators.members]
        answer = pb.RosterSurvey(identity=identity, peers=peers, roster=member.coordinators.message(), level=LEVEL)
        answer.used_level = member.stored_levels.used
        if asker.cluster_id == identity.cluster_id:
            member.stored_levels.follow(held=asker.held_level)
        self.reported.record(asker.node_id, asker.address)
        answer.reported_addresses.extend(self.reported_addresses())
        for notice in member.notices():
            answer.notices.add(kind=notice.kind, text=notice.text)
        if self._host is None or status is None:
            return answer
        answer.given_up = is_given_up(state.recoveries, identity.cluster_id, asker)
        if answer.given_up and state.recoveries.roster.version > answer.roster.version:
            # If this coordinator was removed too, the roster that it keeps still lists the asker.
            answer.roster.CopyFrom(roster_message(state.recoveries.roster))
        answer.admits = self._admits(state.recoveries, asker)
        answer.replica = status.replica
        answer.term = status.term
        answer.last_term = status.last_term
        answer.last_index = status.last_index
        answer.applied_index = member.group.applied_index()
        answer.map_version = state.map_version
        answer.outdated = bool(member.leadership.outdated)
        answer.leader_id = "" if answer.outdated else member.role.leader_id
        members = self._host.machine(GROUP).members()
        answer.voters.extend(member.coordinators.name(node_of(voter)) for voter in members.voters)
        answer.outgoing.extend(member.coordinators.name(node_of(voter)) for voter in members.outgoing)
        for node in state.nodes.values():
            if node.store_id:  # the others are only announced, and who asks them would show them the internal token
                answer.nodes[node.node_id] = node.address
        return answer

    def reported_addresses(self) -> list[str]:
        """This coordinator's address, and those that others have reported to it as their own."""
        return [self._member.coordinators.own_address, *self.reported.addresses()]

    async def status(self) -> GroupStatus | None:
        """The group's state here; None while the log is not open, or has no group yet."""
        return await self._host.status(GROUP) if self._host is not None else None

    async def check_objections(self) -> None:
        """StartupError if this data directory was given up, as this coordinator knows or another one answers."""
        self._member.coordinators.refuse_older_copy()
        mine = self._identity().node_id
        if self._is_given_up():
            roster = self._member.store.state().recoveries.roster
            raise self._refusal(mine, roster)
        for name, answer in (await self.ask_others()).items():
            if isinstance(answer, pb.RosterSurvey) and answer.given_up:
                raise self._refusal(name, roster_in(answer.roster))

    def _refusal(self, source: str, roster: Roster) -> StartupError:
        mine = self._identity().node_id
        if self._member.leadership.auto_grow:
            # No advice to delete anything: the machine's data directory may hold the only replica of a shard.
            return DirectoryGivenUp(
                f"the coordinators continued without {mine}, as {source} reports; `flotta server` handles this itself"
            )
        return StartupError(_why_given_up(mine, source, roster))

    async def check_before_leading(self) -> None:
        """StartupError for a copy from during the growth. It needs no vote to lead, but knows whom to ask."""
        assert self._host is not None
        member = self._member
        roster = member.roster(member.store.state())
        if roster.target and decides_alone(roster, self._host.machine(GROUP).members()):
            for answer in (await self.ask_others()).values():
                if isinstance(answer, pb.RosterSurvey):
                    await self._mark_if_older_than(answer.identity)
            member.coordinators.refuse_older_copy()

    async def _mark_if_older_than(self, peer: pb.CoordinatorIdentity) -> None:
        """Only for a leader that has applied its whole log."""
        assert self._host is not None
        member = self._member
        if is_older_copy(member.roster(member.store.state()), self._host.machine(GROUP).members(), self._self(), peer):
            await member.coordinators.mark_older_copy()

    async def watch_objections(self) -> None:
        """Ends only with StartupError. A follower need not ask: its leader does, and informs it through the log. But a
        roster change removes followers without notice, and may bring a leader whose address they lack."""
        role = self._member.role
        while True:
            await asyncio.sleep(OBJECTIONS_MS / 1000)
            if role.is_leader or not role.leader_id or self._member.coordinators.roster.version or self._is_given_up():
                await self.check_objections()

    async def recover(self, request: pb.SeizeRosterRequest) -> pb.SeizeRosterResponse:
        """Continue alone. PreconditionFailed, without any change, if a quorum answers whose log is not outdated, or if
        a silent coordinator is not named as `gone`. Timeout if this coordinator continues alone, but does not lead in
        time.

        The request names coordinators that are `gone` (silent, and permanently lost according to the operator), and
        others that are `given_up`: they answer, but hold no more than this one."""
        async with self._recovering:
            host = self._host
            identity = self._identity()
            mine = await self.survey(pb.CoordinatorIdentity())
            if host is None or not mine.replica:
                raise Unavailable(f"{identity.node_id} is not part of a cluster yet", ErrorInfo(ErrorReason.NOT_READY))
            if any(getattr(mine, field) != getattr(request, field) for field in ("replica", "last_term", "last_index")):
                raise PreconditionFailed(
                    f"the log of {identity.node_id} has changed: check its state and retry",
                    ErrorInfo(ErrorReason.OUTDATED),
                )
            heard = await self.ask_others()
            if refusal := why_not_alone(identity.node_id, mine, heard, request.gone, request.given_up):
                raise PreconditionFailed(refusal)
            message = f"{identity.node_id} continues alone, from index {mine.last_index} of its log"
            if request.dry_run:
                return pb.SeizeRosterResponse(message=message, map_version=mine.map_version)
            await self._continue_alone(host, identity, mine, request)
            return pb.SeizeRosterResponse(message=message, map_version=self._member.store.state().map_version)

    async def _continue_alone(
        self, host: Groups, identity: Identity, mine: pb.RosterSurvey, request: pb.SeizeRosterRequest
    ) -> None:
        command = RecoverCoordinators(
            identity.node_id,
            identity.node_num,
            identity.store_id,
            mine.last_index,
            tuple(sorted(request.gone)),
            tuple(sorted(request.given_up)),
            request.seen_map_version,
            self._member.coordinators.after_recovery(),
            author=REQUESTED_BY.get(),
            coded=True,
        )
        entry = payload([command], self._member.pipeline.now_ms())
        fresh = replica_id(identity.node_num, sequence_of(mine.replica) + 1)
        self._log.warning(
            "continuing alone", was=mine.replica, replica=fresh, last_index=mine.last_index, gone=list(request.gone)
        )
        try:
            await host.recover_group(GROUP, UnsafeRecovery(mine.replica, fresh, request.seen_term, [entry]))
        except ValueError as error:
            raise PreconditionFailed(f"{identity.node_id} cannot continue alone: {error}") from error
        host.campaign(GROUP)
        generation = mine.identity.generation
        give_up_ms = self._member.clock.monotonic_ms() + SELF_ELECTION_MS
        while self._member.clock.monotonic_ms() < give_up_ms:
            ready = self._member.leadership.session is not None
            if ready and self._member.store.state().recoveries.generation > generation:
                return
            await self._member.leadership.wait_turn(100)
        raise Timeout(
            f"{identity.node_id} continues alone and will be the leader soon: check `flotta status` in a few seconds"
        )

    def _is_given_up(self) -> bool:
        said = self._self()
        return is_given_up(self._member.store.state().recoveries, said.cluster_id, said)

    def _self(self) -> pb.CoordinatorIdentity:
        identity = self._identity()
        recoveries = self._member.store.state().recoveries
        return pb.CoordinatorIdentity(
            cluster_id=identity.cluster_id,
            node_id=identity.node_id,
            node_num=identity.node_num,
            store_id=identity.store_id,
            generation=recoveries.generation,
            recovered_ms=recoveries.recovered_ms,
            roster_version=self._member.coordinators.roster.version,
            address=self._member.coordinators.own_address,
            held_level=self._member.stored_levels.held,
        )

    def _admits(self, recoveries: Recoveries, asker: pb.CoordinatorIdentity) -> bool:
        place = self._member.coordinators.place(asker.node_id)
        if place is None or asker.node_num:
            return False
        known = any((seat.node_id, seat.store_id) == (asker.node_id, asker.store_id) for seat in recoveries.seats)
        return known or not holder_of(recoveries, asker.node_id, place)

    async def ask_others(self) -> dict[str, Answer]:
        """The answer of each other coordinator, by name. Keeps the newest roster among them."""
        coordinators = self._member.coordinators
        await coordinators.learn(self._member.store.state().recoveries.roster)
        others = {name: address for name, address in coordinators.members if name != coordinators.node_id}
        answers = await self.ask_each(others)
        for answer in answers.values():
            if isinstance(answer, pb.RosterSurvey) and self._shares_history(answer):
                await coordinators.learn(roster_in(answer.roster))
        return answers

    def _shares_history(self, peer: pb.RosterSurvey) -> bool:
        mine = self._self()
        is_current = peer.identity.generation >= mine.generation
        return peer.identity.cluster_id == mine.cluster_id and is_current and not peer.given_up

    async def ask_each(self, addresses: Mapping[str, str], *, reconnects: bool = False) -> dict[str, Answer]:
        """The answer at each address, by name; SILENT or UNREADABLE if there is none."""
        said = self._self()
        channels = [self._channels[address] for address in addresses.values()]
        asked = await asyncio.gather(*(ask(channel, said, reconnects=reconnects) for channel in channels))
        return dict(zip(addresses, asked, strict=True))


async def ask(target: Channel, said: pb.CoordinatorIdentity, *, reconnects: bool = False) -> Answer:
    """The answer of one coordinator; SILENT or UNREADABLE if there is none."""
    stub = roster_pb2_grpc.RosterStub(target.grpc)
    request = pb.RosterSurveyRequest(**{"from": said})
    timeout_ms = RECONNECT_TIMEOUT_MS if reconnects else ASK_TIMEOUT_MS
    try:
        answer: pb.RosterSurvey = await stub.Survey(
            request, timeout=timeout_ms / 1000, metadata=target.metadata, wait_for_ready=reconnects
        )
    except grpc.aio.AioRpcError as error:
        return SILENT if error.code() in UNREACHABLE_CODES else UNREADABLE
    return answer


def _why_given_up(mine: str, source: str, roster: Roster) -> str:
    if roster.version and not any(member.node_id == mine for member in roster.everyone):
        return (
            f"{mine} was removed from the coordinators, as {source} reports: disable this service, and delete its "
            "data directory"
        )
    return (
        f"the coordinators continued without the data directory of {mine}, as {source} reports: "
        f"move it away and start {mine} with an empty one, which will be accepted"
    )
