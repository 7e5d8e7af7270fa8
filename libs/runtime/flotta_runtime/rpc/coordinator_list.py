"""Checks that all coordinators in the settings of a process belong to one cluster, and learns its roster.

Invariants:
- A process that is in no cluster yet does not start if the answers name two. Silent coordinators do not stop it.
- The first answer decides at once only if it speaks for more than half of the list (`cluster_ids.ClusterChoice`). A
  process that has chosen its cluster in this way exits if more than half of the list name another one before more than
  half name the chosen one.
- A process that knows its cluster stays there, unless it `follows` the list. It skips coordinators of other clusters,
  and logs each of them once.
- A process exits if the first coordinators that answer all run a release below the floor. One that returns with such a
  release later does not end it.
- A process whose addresses are all wrong says so in its log, with the reason for each address.
"""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final

import grpc
import grpc.aio
from flotta_cluster.cluster_ids import ClusterChoice, mixed_clusters_reason
from flotta_cluster.features import below_floor_message, is_below_floor, release_order
from flotta_proto.kvdb.coordinator_pb2 import (
    CoordinatorRoster,
    GetCoordinatorLeaderRequest,
    GetCoordinatorLeaderResponse,
)
from flotta_proto.kvdb.coordinator_pb2_grpc import CoordinatorStub

from flotta_runtime.beats import next_beat
from flotta_runtime.errors import StartupError
from flotta_runtime.logging import get_logger
from flotta_runtime.own_cluster import OwnCluster
from flotta_runtime.rpc.coordinator_addresses import CoordinatorAddresses
from flotta_runtime.rpc.server import Channels, Dial

ASK_S: Final = 1.0  # a machine that is off delays the start by this much
LOOK_S: Final = 5.0
RETRY_S: Final = 0.1  # until a cluster is known
WARN_AFTER_S: Final = 5.0  # the coordinators may start at the same time as this process
WARN_EVERY_S: Final = 600.0
_SILENT: Final = (
    grpc.StatusCode.UNAVAILABLE,
    grpc.StatusCode.DEADLINE_EXCEEDED,
    grpc.StatusCode.RESOURCE_EXHAUSTED,
    grpc.StatusCode.CANCELLED,
)


class CoordinatorList:
    """Checks that a process's coordinators belong to one cluster, and learns their roster.

    Call `check()` during the start, and run `run()` as a task from then on. With `follows`, the process changes to
    another cluster as soon as the whole list names that one. Only the admin service does so. Clients of the
    coordinators share `addresses`. `store` gets the roster after each check.
    """

    def __init__(
        self,
        own: OwnCluster,
        addresses: Sequence[str],
        dial: Dial,
        *,
        follows: bool = False,
        store: Callable[[CoordinatorRoster], Awaitable[None]] | None = None,
    ) -> None:
        self._own = own
        self.addresses = CoordinatorAddresses(addresses)
        self._configured = self.addresses.configured
        self._store = store
        self._answers: dict[str, GetCoordinatorLeaderResponse] = {}  # of the last check, by address
        self._follows = follows
        self._channels = Channels(dial)
        self._reported: dict[str, str] = {}  # address → the newest cluster id that it has named
        self._choice = ClusterChoice(self._configured)
        self._looking = asyncio.Lock()
        self._failures: dict[str, str] = {}  # address → why it gave no answer, until one has answered
        self._has_answered = False
        self._has_met_supported = False  # a coordinator whose release is not below the floor
        self._warn_s = math.inf  # when the next warning about the whole list is due
        self._log = get_logger("coordinators")
        self.reached: set[str] = set()  # addresses that answered the last check
        self.unreachable: set[str] = set()

    async def run(self) -> None:
        """Ask again and again, until cancelled. Raises StartupError if the process must end."""
        while True:
            await next_beat(LOOK_S if self._own.is_decided else RETRY_S)
            await self.check()

    async def admits(self, cluster_id: str) -> bool:
        """Whether to believe an answer from this cluster."""
        if cluster_id and self._own.cluster_id not in ("", cluster_id):
            with suppress(StartupError):  # `run` will find the same, and end the process
                await self.check()  # another cluster may have taken the place of the old one
        return not cluster_id or self._own.cluster_id in ("", cluster_id)

    async def close(self) -> None:
        await self._channels.close()

    async def check(self) -> None:
        """Ask all coordinators once. Raises StartupError if the process must not start with them, or must end."""
        now_s = asyncio.get_running_loop().time
        async with self._looking:
            asked_s = now_s()
            self._answers.clear()
            asked = self.addresses.candidates()
            answers = await asyncio.gather(*(self._ask(address) for address in asked))
            self._refuse_older_cluster()
            self._warn_if_all_fail(now_s())
            reported = {address: cluster_id for address, cluster_id in zip(asked, answers, strict=True) if cluster_id}
            if not self._own.cluster_id and (reason := mixed_clusters_reason(reported)):
                raise StartupError(reason)
            self._reported.update(reported)
            if not self._own.cluster_id:
                named = {peer for answer in self._answers.values() for peer in answer.peers}
                if chosen := self._choice.choose(reported, named, asked_s, now_s()):
                    self._own.join(chosen)
                elif not reported and None in answers:
                    self._own.join("")
            if self._own.cluster_id:
                self._compare(reported)
                await self._learn_roster()

    def roster_version(self) -> int:
        return self.addresses.roster.version

    async def _learn_roster(self) -> None:
        ours = {
            address: answer for address, answer in self._answers.items() if answer.cluster_id == self._own.cluster_id
        }
        for address, answer in ours.items():
            self.addresses.hear(address, answer)
        self.addresses.choose(ours)
        self.reached.intersection_update(self.addresses)
        self.unreachable.intersection_update(self.addresses)
        if self._store is not None:
            await self._store(self.addresses.roster)

    def _refuse_older_cluster(self) -> None:
        """Its processes would ignore the fields of a request that they do not know, and give wrong results."""
        releases = {address: answer.release for address, answer in self._answers.items()}
        older = [address for address, release in releases.items() if release_order(release) and is_below_floor(release)]
        if len(older) < len(releases):
            self._has_met_supported = True
        if older and not self._has_met_supported:
            raise StartupError(below_floor_message(f"the coordinator at {min(older)}"))

    def _warn_if_all_fail(self, now_s: float) -> None:
        if self._has_answered:
            return
        if self._warn_s == math.inf:
            self._warn_s = now_s + WARN_AFTER_S
        elif now_s >= self._warn_s:
            self._warn_s = now_s + WARN_EVERY_S
            reasons = "; ".join(f"{address}: {self._failures[address]}" for address in self._configured)
            self._log.warning("no coordinator has answered yet: check `coordinators`", reason=reasons)

    def _compare(self, reported: Mapping[str, str]) -> None:
        own = self._own
        counts = Counter(cluster for address, cluster in self._reported.items() if address in self._configured)
        ours = counts.pop(own.cluster_id, 0)
        other, others = counts.most_common(1)[0] if counts else ("", 0)
        own.is_certain = own.is_certain or 2 * ours > len(self._configured)
        is_replaced = reported.keys() >= set(self._configured) and own.cluster_id not in reported.values()
        if self._follows and is_replaced and others == len(self._configured):
            self._log.warning("the coordinators belong to another cluster now", cluster=other, before=own.cluster_id)
            own.join(other)
            self.addresses.reset(CoordinatorRoster())
        elif not own.is_certain and 2 * others > len(self._configured):
            moved = f"the coordinators belong to cluster {other} now, not to {own.cluster_id}: restart this process"
            raise StartupError(mixed_clusters_reason(self._reported) or moved)
        before = own.foreign
        own.foreign = {
            address: cluster_id for address, cluster_id in self._reported.items() if cluster_id != own.cluster_id
        }
        for address in own.foreign.keys() - before.keys():
            self._log.error("a coordinator is ignored: correct the list", reason=own.objection(address))

    async def _ask(self, address: str) -> str | None:
        """The id of the coordinator's cluster; empty if it does not answer or is in no cluster yet. None: it answers
        with an error."""
        channel = self._channels[address]
        try:
            leader = await CoordinatorStub(channel.grpc).GetCoordinatorLeader(
                GetCoordinatorLeaderRequest(), timeout=ASK_S
            )
            self._has_answered = True
            self.reached.add(address)
            self.unreachable.discard(address)
            self._answers[address] = leader
        except grpc.aio.AioRpcError as error:
            self.reached.discard(address)
            self.unreachable.add(address)
            is_other = error.code() is grpc.StatusCode.UNIMPLEMENTED
            self._failures[address] = "it is not a coordinator" if is_other else error.details() or error.code().name
            return "" if error.code() in _SILENT else None
        return str(leader.cluster_id)
