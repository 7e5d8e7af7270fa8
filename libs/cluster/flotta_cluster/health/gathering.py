"""Gathers the answers of a cluster's processes into an overview, for `flotta status` and the admin service.

The caller supplies the transport. Nothing here needs a leading coordinator, or an admin service.

A given address may be another name of a coordinator, such as `localhost` or a forwarded port. The members' own
addresses may then be unreachable from here, so the other coordinators decide whether such a member is down.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple, TypeVar

from flotta_proto.kvdb import coordinator_pb2 as pb

from flotta_cluster.cluster_ids import intended_cluster
from flotta_cluster.health.cluster_finding import ClusterFinding
from flotta_cluster.health.map_survey import MapSurvey
from flotta_cluster.health.overview import Overview, node_rows
from flotta_cluster.health.process_findings import (
    AddressAdvice,
    CoordinatorAnswers,
    collect_answers,
    findings_of,
    reported_peer,
)
from flotta_cluster.health.processes import (
    REPORTING,
    TOO_OLD,
    UNKNOWN,
    UNREACHABLE,
    CoordinatorAnswer,
    GatewayAnswer,
    Peer,
)

MEMBERS_MAX: Final = 16
OTHERS_MAX: Final = 32
"""The most gateways that are asked although the caller does not name them."""

T = TypeVar("T")
_Query = Callable[[Sequence[str]], list[asyncio.Future[T]]]
Among = Callable[[str, Sequence[str]], bool]
"""Whether a list has an address, perhaps under another name of this machine."""


class GatheredAnswers(NamedTuple):
    """The reports of a cluster's coordinators and gateways about themselves, at one moment."""

    coordinators: CoordinatorAnswers
    named: Sequence[GatewayAnswer]  # the gateways that must work
    others: Sequence[GatewayAnswer]
    unasked: Sequence[str]  # addresses of gateways, if there are too many to ask all

    @property
    def gateways(self) -> tuple[Peer, ...]:
        reported = partial(reported_peer, releases=self.coordinators.gateways)
        return (
            *(peer for peer, _ in self.named),
            *(peer if peer.answers else reported(peer.address, why=peer.why) for peer, _ in self.others),
            *map(reported, self.unasked),
        )

    @property
    def silent(self) -> list[str]:
        """The addresses of gateways and admin services that fell silent, and are not among `gateways`."""
        return sorted(self.coordinators.silent - {peer.address for peer in self.gateways})

    def overview(
        self,
        state: pb.ClusterState,
        shards: MapSurvey,
        advice: AddressAdvice,
        probed: Sequence[ClusterFinding],
        *,
        is_served: bool | None,
    ) -> Overview:
        """Without the rows of shards, the mirrors and the fault tolerance, which need the whole map. While no
        coordinator leads, `state` is the last known map, and nothing is said about its shards."""
        replies, named, others, _ = self
        current = state if replies.has_leader else None
        findings = findings_of(
            replies, current, named, others, advice, is_served=is_served, probed=probed, shards=shards
        )
        return Overview(
            self.gateways,
            self.coordinators.peers,
            state.map_version,
            state.cluster_id,
            state.partitioning.num_shards,
            state.partitioning.replication_factor,
            node_rows(state.nodes.values(), shards),
            findings=findings,
            has_map=state.map_version > 0,
            admins=self.coordinators.admins,
        )


async def gather_answers(
    ask_coordinator: Callable[[str], Awaitable[CoordinatorAnswer]],
    ask_gateway: Callable[[str], Awaitable[GatewayAnswer]],
    among: Among,
    coordinators: Sequence[str],
    gateways: Sequence[str] = (),
    *,
    others_max: int = OTHERS_MAX,
    guessed_coordinators: bool = False,
    guessed_gateways: bool = False,
    own_cluster: str = "",
    last_known: Sequence[str] = (),
) -> GatheredAnswers:
    """Ask the named processes, and the others that the cluster knows. Guessed addresses are defaults, where no process
    has to listen. `last_known`: the gateways to ask while no coordinator leads. A gateway is asked as soon as it is
    known, so that the timeouts for a silent host overlap."""

    async def query_coordinator(address: str) -> CoordinatorAnswer:
        answer = await ask_coordinator(address)
        query([other for other in collect_answers([answer]).gateways if not among(other, gateways)][:others_max])
        return answer

    ask_all = partial(_ask_members, query_coordinator, among=among, own_cluster=own_cluster)
    async with _once_each(ask_gateway) as query:
        query([*gateways, *last_known[:others_max]])
        answers = await ask_all(coordinators, are_guesses=guessed_coordinators)
        if guessed_coordinators and not any(answer.peer.up for answer in answers):
            lists = [(await task).health.coordinators[:MEMBERS_MAX] for task in query(gateways)]
            if configured := next(filter(None, lists), None):
                answers = await ask_all(configured, are_guesses=True)
        replies = collect_answers(answers, own_cluster)
        identified = [_with_own_address(await task, list(replies.gateways), among) for task in query(gateways)]
        named = list({answer.peer: answer for answer in identified}.values())
        if guessed_gateways:
            named = [answer for answer in named if _is_expected(answer.peer, replies, among)]
        reached = [answer.peer.address for answer in named]
        known = {*replies.gateways, *(() if replies.has_leader else last_known)}
        others = sorted(address for address in known if not among(address, reached))
        return GatheredAnswers(replies, named, await asyncio.gather(*query(others[:others_max])), others[others_max:])


@asynccontextmanager
async def _once_each(ask: Callable[[str], Awaitable[T]]) -> AsyncIterator[_Query[T]]:
    """Yields a function that returns the query of each address, and starts `ask` for those that have none yet."""
    queries: dict[str, asyncio.Future[T]] = {}

    def query(addresses: Sequence[str]) -> list[asyncio.Future[T]]:
        for address in set(addresses) - queries.keys():
            queries[address] = asyncio.ensure_future(ask(address))
        return [queries[address] for address in addresses]

    try:
        yield query
    finally:
        for task in queries.values():
            task.cancel()
        await asyncio.gather(*queries.values(), return_exceptions=True)


def _is_expected(gateway: Peer, replies: CoordinatorAnswers, among: Among) -> bool:
    """Whether a gateway should be at a default address. If the cluster has no other, its absence is the problem."""
    if gateway.answers or not replies.gateways:
        return True
    return among(gateway.address, [*replies.gateways, *replies.silent])


def _with_own_address(answer: GatewayAnswer, registered: Sequence[str], among: Among) -> GatewayAnswer:
    """A shared port, a proxy or a DNS alias is no further gateway: the answer belongs to the one behind it."""
    if answer.health.address not in registered or among(answer.peer.address, registered):
        return answer
    return answer._replace(peer=replace(answer.peer, address=answer.health.address))


async def _ask_members(
    ask: Callable[[str], Awaitable[CoordinatorAnswer]],
    given: Sequence[str],
    among: Among,
    *,
    are_guesses: bool = False,
    own_cluster: str = "",
) -> list[CoordinatorAnswer]:
    """The answers at the given addresses, and of the members that those do not cover. `are_guesses`: the addresses are
    defaults, so those of no member are left out. A member is asked as soon as any coordinator names it, so that the
    timeouts for a silent host overlap."""

    async def query_given(address: str) -> CoordinatorAnswer:
        answer = await query([address])[0]
        query([other for other in answer.members[:MEMBERS_MAX] if other != answer.member and not among(other, given)])
        return answer

    async with _once_each(ask) as query:
        answers = await asyncio.gather(*map(query_given, given))
        cluster_id = intended_cluster({answer.peer.address: answer.cluster_id for answer in answers}, own_cluster)
        own = [answer for answer in answers if answer.cluster_id in ("", cluster_id)]
        members = _members_of(own)
        if not members:
            return answers
        answers = [_identified(answer, members, among) if answer in own else answer for answer in answers]
        covered = {answer.member for answer in answers if answer.cluster_id in ("", cluster_id)}
        covered |= set(given)
        member_answers = await asyncio.gather(*query([member for member in members if member not in covered]))
        others = [_of_cluster(answer, cluster_id) for answer in member_answers]
        kept = _without_duplicates(answers, others, are_guesses=are_guesses)
        return [*kept, *_as_peers_see_them(others, [*own, *others], members)]


def _members_of(answers: Sequence[CoordinatorAnswer]) -> Sequence[str]:
    """One coordinator's list, the leader's if possible: the lists differ while an address is being changed."""
    ranked = sorted(answers, key=lambda answer: (answer.peer.state != "leader", not answer.members))
    return ranked[0].members[:MEMBERS_MAX] if ranked else ()


def _identified(answer: CoordinatorAnswer, members: Sequence[str], among: Among) -> CoordinatorAnswer:
    if answer.member in members:
        return answer
    if answer.member and len(answer.members) == len(members):  # its settings differ, but not in their order
        places = dict(zip(answer.members, members, strict=True))
        return answer._replace(member=places.get(answer.member, ""))
    return answer._replace(member=next((member for member in members if among(answer.peer.address, [member])), ""))


def _of_cluster(answer: CoordinatorAnswer, cluster_id: str) -> CoordinatorAnswer:
    """From here, a member's address may lead to another cluster, as `localhost` does outside a container."""
    address = answer.peer.address
    if cluster_id and answer.cluster_id not in ("", cluster_id):
        return CoordinatorAnswer(Peer(address, UNREACHABLE), member=address)
    return answer._replace(member=address)


def _without_duplicates(
    answers: Sequence[CoordinatorAnswer], others: Sequence[CoordinatorAnswer], *, are_guesses: bool
) -> Iterator[CoordinatorAnswer]:
    """A coordinator that was not identified as a member may be among `others`, too."""
    for answer in answers:
        if answer.member:
            yield answer
        elif not answer.peer.up:
            if answer.blocked_by or not are_guesses:
                yield answer
        elif not any(other.peer.up and _looks_alike(answer, other) for other in others):
            yield answer


def _looks_alike(first: CoordinatorAnswer, second: CoordinatorAnswer) -> bool:
    return (first.cluster_id, first.peer.state) == (second.cluster_id, second.peer.state)


def _as_peers_see_them(
    others: Sequence[CoordinatorAnswer], witnesses: Sequence[CoordinatorAnswer], members: Sequence[str]
) -> Iterator[CoordinatorAnswer]:
    has_leader = any(witness.map is not None for witness in witnesses)
    down = {
        member
        for witness in witnesses
        for address, member in zip(witness.members, members, strict=False)
        if address in witness.unreachable
    }
    for answer in others:
        peer = answer.peer
        has_invalid_certificate = peer.state == UNREACHABLE and bool(peer.why)  # established links still work
        has_known_fault = answer.blocked_by or has_invalid_certificate or peer.state == TOO_OLD
        if has_leader and not (peer.up or has_known_fault or answer.member in down):
            yield answer._replace(peer=replace(peer, state=REPORTING, release=UNKNOWN))
        else:
            yield answer
