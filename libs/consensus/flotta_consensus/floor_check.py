"""Asks the peers for their release, before a data directory below the floor is raised to it (`levels.py`).

Raising it rules out a return to an older release, so the process must not start beside one. Nor may it start while
the upgrade to the previous release is unfinished: a leader of that release would see the raised level, and finish the
upgrade despite a hold. A peer that does not answer passes, so a cluster can start while a machine is dead.

Invariant: the check writes nothing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final

import grpc
from flotta_cluster.features import FLOOR, FLOOR_RELEASE, is_below_floor, release_order
from flotta_cluster.health.health_call import ASK, CHECK, RELEASE
from flotta_cluster.text_format import name_some
from flotta_proto.flotta.roster_pb2 import RosterSurveyRequest
from flotta_proto.flotta.roster_pb2_grpc import RosterStub
from flotta_runtime.errors import StartupError
from flotta_runtime.release import release
from flotta_runtime.rpc.server import Channel, Dial

from flotta_consensus.identity import PeerBook, Stored
from flotta_consensus.peer_identity import readable

ASK_S: Final = 2.0  # a machine that is off delays the start by this much
UNFINISHED: Final = (
    f"the upgrade to {FLOOR_RELEASE} is not finished: start this machine with {FLOOR_RELEASE}, and run "
    "`flotta upgrade finish` first"
)


@dataclass(frozen=True, slots=True)
class EarlierPeer:
    """A running process of an earlier release than this one."""

    address: str
    release: str  # empty: it reports none
    used_level: int | None = None  # only the coordinators of a cluster that has formed report it


def needs_check(stored: Stored | None) -> bool:
    """Whether the directory is below the floor. `stored`: None if it does not exist yet."""
    return stored is None or stored.used_level < FLOOR


def recorded_addresses(peers: PeerBook) -> list[str]:
    starts = map(peers.start_of, peers.numbers())
    return [start.address for start in starts if start is not None and start.address]


async def check_peers(stored: Stored | None, addresses: Iterable[str], dial: Dial, *, has_holds: bool = True) -> None:
    """StartupError if the directory must not be raised to the floor. The embedded database has no holds."""
    if not needs_check(stored):
        return
    answers = await asyncio.gather(*(_ask(dial(address)) for address in sorted(set(addresses))))
    peers = [peer for peer in answers if peer is not None]
    if older := [peer.address for peer in peers if is_below_floor(peer.release)]:
        raise StartupError(
            f"a release before {FLOOR_RELEASE} runs at {name_some(older)}, and cannot share a cluster with this one: "
            f"stop all machines before you start this release, or upgrade to {FLOOR_RELEASE} first"
        )
    if has_holds and _is_unfinished(stored, peers):
        raise StartupError(UNFINISHED)


def _is_unfinished(stored: Stored | None, peers: Sequence[EarlierPeer]) -> bool:
    """Coordinators know the level in use. Without their answer, a member's own directory shows it."""
    if levels := [peer.used_level for peer in peers if peer.used_level is not None]:
        return max(levels) < FLOOR
    return bool(peers) and stored is not None and bool(stored.identity.cluster_id)


async def _ask(channel: Channel) -> EarlierPeer | None:
    try:
        reported = await _release_of(channel)
        if reported is None or release_order(reported) >= release_order(release()):
            return None
        return EarlierPeer(channel.address, reported, await _used_level_of(channel))
    finally:
        await channel.close()


async def _release_of(channel: Channel) -> str | None:
    health_check: Any = channel.grpc.unary_unary(CHECK)
    call = health_check(ASK, timeout=ASK_S, metadata=channel.token_metadata)
    try:
        await call
    except grpc.aio.AioRpcError:
        return None
    return readable(await call.trailing_metadata()).get(RELEASE, "")


async def _used_level_of(channel: Channel) -> int | None:
    try:
        survey = await RosterStub(channel.grpc).Survey(
            RosterSurveyRequest(), timeout=ASK_S, metadata=channel.token_metadata
        )
    except grpc.aio.AioRpcError:
        return None
    return int(survey.used_level) if survey.replica else None
