"""Caches the last map received from a coordinator, for status requests and the console.

Invariants:
- Coordinators are asked only on demand, and concurrent callers share one request (single-flight).
- A caller that reads after a change that this service has made sees it, unless no coordinator answers in time.
- While no coordinator answers, there is the last map, with its age and the reason.
- A map that takes long to read is read less often, so that reading takes at most `SHARE_MAX` of the time.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Final

from flotta_cluster.errors import ServiceError
from flotta_proto.kvdb import coordinator_pb2 as pb
from flotta_runtime.clock import Clock
from flotta_runtime.own_cluster import OwnCluster

from flotta_admin.cluster.answer_cache import REFRESH_WAIT_S, AnswerCache
from flotta_admin.cluster.coordinator import CoordinatorClient
from flotta_admin.cluster.counted_map import CountedMap
from flotta_admin.cluster.map_delta import changed

PAUSE_MS: Final = 250  # between two questions
SHARE_MAX: Final = 0.1
WHOLE_MAX: Final = 500  # shards
WAIT_S: Final = 1.5  # while there is no map, or an older one than this service has seen
NOT_YET: Final = "no coordinator has sent the map yet"


@dataclass(frozen=True, slots=True)
class KnownMap:
    """The map as far as it is known. `confirmed_ms`: when a coordinator last confirmed it; 0: never, and the map is
    empty. `silence`: why no coordinator confirms it now, in a sentence; empty: one does."""

    view: CountedMap
    confirmed_ms: int
    silence: str

    @property
    def state(self) -> pb.ClusterState:
        return self.view.state


class MapCache:
    """The latest cluster map that a coordinator has sent, refreshed on demand.

    `whole_max`: of a map with more shards, only the changed records are fetched.
    """

    def __init__(
        self, coordinators: CoordinatorClient, own: OwnCluster, clock: Clock, *, whole_max: int = WHOLE_MAX
    ) -> None:
        self._whole_max = whole_max
        self._coordinators = coordinators
        self._own = own
        self._clock = clock
        self._known = KnownMap(CountedMap(pb.ClusterState()), 0, NOT_YET)
        self._requests = AnswerCache(clock)
        self._takes_long = False
        self._next_ms = 0.0  # when the next question is due

    @property
    def is_empty(self) -> bool:
        """Whether no coordinator has sent a map yet, or the first one is still being read."""
        return not self._known.confirmed_ms

    def prepare(self) -> None:
        """Prefetch the first map, because a request for it is about to arrive."""
        if self.is_empty:
            self._requests.start("map", self._refresh)

    async def latest(self) -> KnownMap:
        """The newest map, or the last one if that takes too long."""
        if self._is_behind() or self._clock.monotonic_ms() >= self._next_ms:
            await self._refreshed()
        if self._is_behind() and not self._known.silence:  # the question was asked before the change
            await self._refreshed()
        return self._known

    async def close(self) -> None:
        await self._requests.close()

    def _is_behind(self) -> bool:
        """Whether this service has seen a newer map."""
        state = self._known.state
        return not self._known.confirmed_ms or state.map_version < self._coordinators.seen_version

    async def _refreshed(self) -> None:
        """Return after a refresh, or when the viewer has waited long enough."""
        is_worth_it = self._is_behind() and self._known.silence in ("", NOT_YET)
        await self._requests.refresh("map", self._refresh, WAIT_S if is_worth_it else REFRESH_WAIT_S)

    async def _refresh(self) -> None:
        began_ms = self._clock.monotonic_ms()
        pause_ms = float(PAUSE_MS)
        before = self._known
        try:
            newer = await self._newer(before.state)
            view = before.view if newer is None else await asyncio.to_thread(CountedMap, newer)
            self._known = KnownMap(view, self._clock.wall_ms(), "")
            pause_ms = max(pause_ms, (self._clock.monotonic_ms() - began_ms) / SHARE_MAX)
        except ServiceError as error:
            self._takes_long = not self._takes_long  # a large map may need more time, or else another coordinator
            self._known = KnownMap(before.view, before.confirmed_ms, error.message)
        self._next_ms = self._clock.monotonic_ms() + pause_ms

    async def _newer(self, known: pb.ClusterState) -> pb.ClusterState | None:
        """None: the known map is the newest."""
        version = known.map_version if self._own.cluster_id in ("", known.cluster_id) else 0
        if version and len(known.shards) > self._whole_max:
            delta = await self._coordinators.map_changes(version)
            if delta is None:
                return None
            if (newer := await asyncio.to_thread(changed, known, delta)) is not None:
                return newer
        return await self._coordinators.newer_state(version, takes_long=self._takes_long)
