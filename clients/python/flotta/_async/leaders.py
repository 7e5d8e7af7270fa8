"""Requests without a gateway: a smart client follows the shard map, and sends to the storage nodes itself. EVENTUAL
reads go to any replica of the shard, all other requests to its leader if one is known.

Invariants:
- Requests of a batch about one key are sent one after the other, in their order. If the outcome of one is unknown, or
  it could still succeed when it is sent again, the later ones about that key are not sent.
- A request that follows a node's hint carries no epoch: the node checks that it owns the key.
- A table counts as missing only if it is not on a map that was asked for after the call began: the table may be new.
"""

from __future__ import annotations

import random
import time
from collections import deque
from collections.abc import Sequence
from functools import partial
from typing import Any, NoReturn

from flotta_cluster import retry
from flotta_cluster.cluster_ids import cluster_metadata
from flotta_cluster.errors import KvCode, NoTable
from flotta_cluster.retry import Failure, Fate
from flotta_cluster.shard_map import Route, TableRoutes
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_runtime.clock import SYSTEM_CLOCK
from flotta_runtime.tls.process_tls import Tls

from flotta._async.channels import CLOSED, AsyncChannels
from flotta._async.map_watch import AsyncMapWatch
from flotta._async.node_stream import AsyncNodeStream
from flotta._async.primitives import Lock, run_all
from flotta._core.attempts import Attempts
from flotta._core.messages import Request, Response
from flotta._core.routing import Item, Outcome, item_of, settle
from flotta.errors import CertificateError, InvalidArgumentError, UnavailableError
from flotta.transport.status import not_sent

ATTEMPT_TIMEOUT_S = 1.5  # for a request that may be sent again
TOKEN_HEADER = "x-kvdb-internal-token"
CHECKS = ("x-flotta-checks", "credentials")
"""Without this, nodes refuse tables that `anonymous` may not write. A smart client has no credential to check: its
internal token gives it all rights."""
_DECIDED = (
    *(Status.OK, Status.NOT_FOUND, Status.ALREADY_EXISTS, Status.VERSION_MISMATCH, Status.PRECONDITION_FAILED),
    *(Status.INVALID_ARGUMENT, Status.PAYLOAD_TOO_LARGE),
)
"""Codes after which later requests about the same key go on."""

_Sent = tuple[Item, Route]


class AsyncLeaders:
    """The shard map and the connections to storage nodes."""

    def __init__(self, coordinators: Sequence[str], internal_token: str, tls: Tls | None) -> None:
        self._metadata = ((TOKEN_HEADER, internal_token), CHECKS) if internal_token else ()
        self._channels = AsyncChannels(tls)
        self.rest = self._channels.rest
        self._streams: dict[str, AsyncNodeStream] = {}
        self._opening = Lock()
        self.queues: dict[Any, Any] = {}  # as for gateways; they stay empty
        self.expiries: dict[object, int] = {}
        self.map = AsyncMapWatch(coordinators, self._channels)

    async def close(self) -> None:
        """Close the connections; calls that wait fail."""
        await self._channels.close()  # first, so that nothing below waits for a connection
        await self.map.stop()
        streams, self._streams = self._streams, {}
        for stream in streams.values():
            await stream.stop()

    async def call(self, table: str, request: Request, attempts: Attempts) -> Response:
        """The response to a request about one key."""
        return (await self.call_many(table, [request], attempts))[0]

    async def call_many(self, table: str, requests: Sequence[Request], attempts: Attempts) -> list[Response]:
        """The response to each request of a batch, in their order."""
        began_s = time.monotonic()
        await self.ping(attempts)
        items = [item_of(request) for request in requests]
        chains: dict[bytes, deque[Item]] = {}
        for item in items:
            chains.setdefault(item.key, deque()).append(item)
        while True:
            for chain in chains.values():
                _drop_answered(chain)
            chains = {key: chain for key, chain in chains.items() if chain}
            if not chains:
                break
            heads = [chain[0] for chain in chains.values()]
            is_settled = self.map.asked_s > began_s  # read before the map, which may change meanwhile
            routes = self.map.current.table(table)
            if routes is not None:
                later = await self._send_once(routes, heads, attempts)
            else:
                later = _without_table(table, heads, is_settled)
            if later:
                async with self._opening:
                    self.map.fetch_soon()
                attempts.pause_at_least(
                    max((item.last.retry_after_ms for item in later if item.last is not None), default=0)
                )
                if await self.rest(attempts):
                    continue
            for item in later:
                item.out_of_time()
        return [item.response for item in items if item.response is not None]

    async def exchange(self, *_: Any, **__: Any) -> NoReturn:
        """Scans, watches, transactions, functions, snapshots and tables are the work of gateways."""
        raise InvalidArgumentError(
            "a smart client has only get, put, delete and batch; use a client of a gateway for everything else: "
            'Client("host:7000")'
        )

    scan = open_stream = exchange

    async def ping(self, attempts: Attempts) -> None:
        """Return once there is a shard map."""
        async with self._opening:
            await self.map.start()
        if not (await self.map.known.wait(attempts.left_s()) and self.map.current.version):
            if self.map.mixed:
                raise InvalidArgumentError(self.map.mixed)
            if self.map.certificate:
                raise CertificateError(f"there is no shard map: {self.map.certificate}")
            raise UnavailableError(f"there is no shard map: {self.map.trouble}")

    async def _send_once(self, table: TableRoutes, items: Sequence[Item], attempts: Attempts) -> Sequence[Item]:
        """Send each item once. Returns the items to send again after a pause."""
        groups: dict[tuple[str, bool], list[_Sent]] = {}
        later: list[Item] = []
        now_ms = SYSTEM_CLOCK.elapsed_ms()
        for item in items:
            if not item.begin(now_ms):
                continue
            route = table.route_of(item.key)
            if route is None:
                later.append(item)
                continue
            item.keep_session(route)
            address = item.addressed(route, random.random())
            if not address:
                message = "no node of the shard is known"
                item.last = Failure(Fate.NOT_SENT, KvCode.UNAVAILABLE, message, shard_id=route.shard_id)
                later.append(item)
                continue
            item.node_request.shard_id = route.shard_id
            item.node_request.epoch = 0 if item.hint else route.epoch
            groups.setdefault((address, item.safe), []).append((item, route))
        sending = [partial(self._ask, address, group, safe, attempts) for (address, safe), group in groups.items()]
        for (address, _), outcomes in zip(groups, await run_all(sending), strict=True):
            for item, route, outcome in outcomes:
                if settle(item, address, outcome, route):
                    later.append(item)
        return later

    async def _ask(
        self, address: str, group: Sequence[_Sent], safe: bool, attempts: Attempts
    ) -> list[tuple[Item, Route, Outcome]]:
        timeout_s = min(attempts.left_s(), ATTEMPT_TIMEOUT_S) if safe else attempts.left_s()
        for item, _ in group:
            item.node_request.deadline_ms = max(1, int(timeout_s * 1000))
        outcomes: Sequence[Outcome] = [not_sent(CLOSED)] * len(group)
        if not self._channels.are_closed:
            stream = await self._stream(address)
            outcomes = await stream.ask([item.node_request for item, _ in group], timeout_s)
        return [(item, route, outcome) for (item, route), outcome in zip(group, outcomes, strict=True)]

    async def _stream(self, address: str) -> AsyncNodeStream:
        async with self._opening:
            stream = self._streams.get(address)
            if stream is None or not stream.usable:
                metadata = (*self._metadata, *cluster_metadata(self.map.current.cluster_id))
                stream = self._streams[address] = AsyncNodeStream(self._channels, address, metadata)
            return stream


def _without_table(name: str, items: Sequence[Item], is_settled: bool) -> Sequence[Item]:
    """Answer the items if there is certainly no such table. Otherwise return them, to look again after a pause."""
    if is_settled:
        for item in items:
            item.answer(retry.failure_of_error(NoTable(name)))
        return ()
    message = f"no coordinator says whether there is a table {name!r}"
    for item in items:
        item.last = Failure(Fate.NOT_SENT, KvCode.UNAVAILABLE, message)
    return items


def _drop_answered(chain: deque[Item]) -> None:
    """Remove answered items from the front. If the outcome of one is unknown, or it could still succeed when it is sent
    again, answer all later ones, too."""
    while chain and (response := chain[0].response) is not None:
        chain.popleft()
        code = response.status.code
        soon = code == Status.RATE_LIMITED or getattr(response, "untimely", False)
        if code in _DECIDED and not soon:
            continue
        follows = KvCode.RATE_LIMITED if soon else KvCode.UNAVAILABLE
        message = "not sent: an earlier request about this key failed, or its outcome is unknown"
        if code == Status.NO_TABLE:
            follows, message = KvCode.NO_TABLE, response.status.message
        failure = Failure(Fate.NOT_SENT, follows, message, retry_after_ms=response.status.retry_after_ms)
        for item in chain:
            item.answer(failure)
