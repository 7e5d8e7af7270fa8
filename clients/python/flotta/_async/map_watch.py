"""Keeps the newest shard map: follows a coordinator's watch, and fetches the map when the watch has a gap.

Invariants:
- `current` never goes back to an older map, whichever coordinator responded. `on_change` is called for each newer one.
- Any coordinator can return the map, and only the leader serves the watch. A leader that one names is asked next; one
  that does not answer is skipped.
- Callers that fetch at about the same time share one request (single-flight).
- Before the first map, all coordinators are asked which cluster they belong to. If they name several clusters, no map
  is followed, and `mixed` has the error. Later, coordinators of another cluster are ignored.
"""

from __future__ import annotations

import logging
import math
import os
import time
from collections.abc import Callable, Sequence
from functools import partial
from itertools import pairwise
from typing import Any

from flotta_cluster.cluster_ids import ClusterChoice, cluster_metadata, mixed_clusters_reason
from flotta_cluster.errors import OtherCluster
from flotta_cluster.shard_map import RECORDS_METADATA, OtherClusterMapError, ShardMap
from flotta_proto.kvdb import coordinator_pb2 as pb
from google.protobuf.message import Message

from flotta._async.channels import AsyncChannels, AsyncStream
from flotta._async.primitives import Background, Event, Lock, run_all
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.rpc_failures import UNANSWERED
from flotta.transport.calls import Kind, Metadata, Rpc
from flotta.transport.dial import CONNECT_S
from flotta.transport.methods import service
from flotta.transport.status import Code, RpcError

FETCH_TIMEOUT_S = 1.5
FETCH_PAUSE_S = 0.1
GRACE_S = 3.0  # for coordinators that are just starting, before the first map
RETRY_FOR_MS = 10**12  # a watch is tried again for as long as the client lives

_COORDINATOR = service(pb, "Coordinator")
_LOG = logging.getLogger("flotta")


class AsyncMapWatch:
    """Follows the coordinators' shard map. `on_change` is called with the old and the new map.
    `secrets_for` returns the secrets that an address may get; coordinators can name others than the given ones."""

    def __init__(
        self,
        coordinators: Sequence[str],
        channels: AsyncChannels,
        on_change: Callable[[ShardMap, ShardMap], object] | None = None,
        grace_s: float = GRACE_S,
        secrets_for: Callable[[str], Metadata] = lambda _: (),
    ) -> None:
        self._coordinators = tuple(coordinators)
        self._channels = channels
        self._on_change = on_change
        self._secrets_for = secrets_for
        self._preferred = self._coordinators[0]
        self._choice = ClusterChoice(self._coordinators, grace_s)
        self._named: set[str] = set()  # coordinators that other coordinators name
        self._is_decided = False  # whether it is known which cluster's map to follow
        self._logged: set[str] = set()  # coordinators of other clusters
        self.mixed = ""  # the error for a list with coordinators of two clusters
        self.refusal = ""  # a coordinator's reason for not accepting the secrets
        self._fetching = Lock()
        self._fetched_s = float("-inf")
        self._call: AsyncStream | None = None
        self._stopping = Event()
        self._following: Background | None = None
        self.current = ShardMap()
        self.trouble = "no coordinator has answered yet"  # why there is no map; means nothing once there is one

    async def start(self) -> None:
        """Follow the map in the background."""
        if self._following is None:
            self._following = Background(self._follow, self._interrupt)

    async def stop(self) -> None:
        """End the background work."""
        self._stopping.set()
        if self._following is not None:
            await self._following.stop()

    def _interrupt(self) -> None:
        if (call := self._call) is not None:
            call.cancel()

    async def fetch(self) -> bool:
        """Get the newest map from a coordinator. False: none returns it, or it is not certain yet which cluster's map
        to follow; `trouble` has the reason."""
        came_s = time.monotonic()
        async with self._fetching:
            if self._fetched_s > came_s - FETCH_PAUSE_S:
                return True
            if not self._is_decided and not await self._decide():
                return False
            asked: set[str] = set()
            queue = [self._preferred, *self._coordinators]
            while (queue := [other for other in queue if other not in asked]) and not self._stopping.is_set():
                asked.add(address := queue[0])
                hint = await self._ask(address)
                if hint is None:
                    self._preferred = address
                    self._fetched_s = time.monotonic()
                    return True
                if hint:
                    queue.insert(0, hint)
            return False

    async def _decide(self) -> bool:
        """Whether it is certain which cluster's map to follow."""
        asked_s = time.monotonic()
        failures = list[str]()
        self._named.clear()
        answers = await run_all([partial(self._cluster_of, address, failures) for address in self._coordinators])
        self.trouble = failures[0] if failures else ""
        clusters = {address: answer for address, answer in zip(self._coordinators, answers, strict=True) if answer}
        self.mixed = mixed_clusters_reason(clusters)
        if self.mixed:
            self.trouble = self.mixed
        elif chosen := self._choice.choose(clusters, self._named, asked_s, time.monotonic()):
            self.current = ShardMap(cluster_id=chosen)
            self._is_decided = True
        elif clusters:
            self.trouble = f"half of the coordinators or more do not answer yet; {self.trouble}"
        else:
            self._is_decided = None in answers
        return self._is_decided

    async def _cluster_of(self, address: str, failures: list[str]) -> str | None:
        """The id of a coordinator's cluster. Empty: it does not answer, or belongs to no cluster yet. None: it answers
        with an error."""
        try:
            leader = await self._request(address, "GetCoordinatorLeader", pb.GetCoordinatorLeaderRequest())
        except RpcError as error:
            failures.append(f"the coordinator at {address} says {error}")
            return "" if error.code in UNANSWERED else None
        self._named.update(leader.peers)
        if not leader.cluster_id:
            failures.append(f"the coordinator at {address} belongs to no cluster yet")
        return str(leader.cluster_id)

    async def _request(self, address: str, name: str, request: Message, metadata: Metadata = ()) -> Any:
        method = _COORDINATOR[name]
        metadata = (*self._secrets_for(address), *metadata)
        call = Rpc(Kind.ALONE, method.path, request.SerializeToString(), time.monotonic() + FETCH_TIMEOUT_S, metadata)
        return method.parse((await self._channels.call(address, call)).reply or b"")

    def _note_failure(self, address: str, error: RpcError | OtherClusterMapError, trouble: str) -> str:
        """Returns the address of the leader, if the coordinator named one. One of another cluster is logged once."""
        self.trouble = trouble
        reason = str(error)
        hint = ""
        if isinstance(error, RpcError):
            if error.code in (Code.UNAUTHENTICATED, Code.PERMISSION_DENIED):
                self.refusal = error.details
            hint = error.trailers.get("x-leader-hint", "")
            reason = error.details if error.trailers.get("x-flotta-error") == OtherCluster.name else ""
        if reason and address not in self._logged:
            self._logged.add(address)
            _LOG.error("the coordinator at %s is ignored: %s; correct the list", address, reason)
        return hint

    async def _ask(self, address: str) -> str | None:
        """Get the map from one coordinator. None: it answered. Otherwise the address of the leader, if it named one."""
        request = pb.GetShardMapRequest(if_version_gt=self.current.version, all_tables=True, tags=True)
        try:
            answer = await self._request(address, "GetShardMap", request, cluster_metadata(self.current.cluster_id))
            if answer.HasField("state"):
                self._take(self.current.with_state(answer.state))
            self.trouble = f"the coordinator at {address} has none yet: the cluster is empty"
        except RpcError as error:
            return self._note_failure(address, error, f"the coordinator at {address} says {error}")
        except OtherClusterMapError as error:
            return self._note_failure(address, error, f"{address}: {error}")
        self.refusal = ""
        return None

    async def _follow(self) -> None:
        """Keep a watch open until `stop`, at one coordinator after the other."""
        address = self._coordinators[0]
        successors = dict(pairwise(dict.fromkeys(self._coordinators)))
        attempts = Attempts(RETRY_FOR_MS)
        process = os.getpid()  # a forked child inherits greenlets
        while not self._stopping.is_set() and process == os.getpid():
            await self.fetch()
            version = self.current.version
            hint = await self._watch(address) if self._is_decided else ""
            if self.current.version > version:
                attempts = Attempts(RETRY_FOR_MS)
            address = hint or successors.get(address, self._coordinators[0])
            await self._stopping.wait(attempts.next_pause_s())

    async def _watch(self, address: str) -> str:
        """Follow one watch until it ends. Returns the address of the leader, if the coordinator named one."""
        request = pb.WatchShardMapRequest(from_version=self.current.version, all_tables=True, tags=True)
        metadata = (*self._secrets_for(address), *RECORDS_METADATA, *cluster_metadata(self.current.cluster_id))
        method = _COORDINATOR["WatchShardMap"]
        call = Rpc(Kind.STREAM, method.path, request.SerializeToString(), math.inf, metadata)
        try:
            stream = self._call = await self._channels.stream(address, call, CONNECT_S)
            while not self._stopping.is_set():
                delta = method.parse(await stream.read())
                following = self.current.with_delta(delta)
                if following is None:
                    await self.fetch()
                else:
                    self._take(following)
        except (RpcError, OtherClusterMapError) as error:
            if isinstance(error, RpcError) and error.code is Code.UNIMPLEMENTED:
                return self._note_failure(address, error, f"what listens at {address} is not a coordinator")
            return self._note_failure(address, error, f"the watch of {address} ended with {error}")
        finally:
            self._interrupt()
            self._call = None
        return ""

    def _take(self, following: ShardMap) -> None:
        before = self.current
        if following.version > before.version:
            self.current = following
            if self._on_change is not None:
                self._on_change(before, following)
