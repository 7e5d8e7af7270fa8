"""Calls of faces and mirrors to the coordinators. Any coordinator will do: followers pass calls on to the leader.

These calls must be safe to repeat: after a broken connection, nobody knows whether a call has arrived.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from itertools import cycle
from typing import Any

import grpc.aio
from flotta_cluster.errors import (
    ConnectionLost,
    NotLeader,
    PreconditionFailed,
    ServiceError,
    Unavailable,
    Unfinished,
)
from flotta_cluster.grpc_errors import from_rpc_error
from flotta_cluster.retry import pause_ms
from flotta_runtime.clock import Clock
from flotta_runtime.rpc.server import Channels, Dial
from flotta_runtime.security.requested_by import ORDERED_BY


class CoordinatorChannels:
    """`client`: whom the present task serves, for the coordinators' log; empty if that is unknown."""

    def __init__(
        self,
        addresses: Sequence[str],
        dial: Dial,
        clock: Clock,
        jitter: Callable[[], float],
        client: Callable[[], str] = lambda: "",
    ) -> None:
        self._addresses = tuple(addresses)
        self._clock = clock
        self._jitter = jitter
        self._client = client
        self._channels = Channels(dial)

    async def call(self, stub: Callable[[Any], Any], method: str, request: Any, deadline_ms: float) -> Any:
        """The first reply of any coordinator. Other errors than those below, such as NotFound or a coordinator's own
        Timeout, are raised at once, even if an earlier call may have been carried out.

        At the deadline this raises a Timeout, such as ConnectionLost, if a call may have been carried out, or else the
        last refusal of a coordinator, or else an Unavailable that says why none was reached."""
        ORDERED_BY.set(self._client())
        lost: ConnectionLost | Unfinished | None = None
        answered: Unavailable | None = None
        for attempt, address in enumerate(cycle(self._addresses)):
            left_s = max(0.001, (deadline_ms - self._clock.monotonic_ms()) / 1000)
            channel = self._channels[address]
            unreached: Unavailable | None = None
            try:
                await channel.reach(left_s)
            except Unavailable as failure:
                unreached = failure
            else:
                try:
                    call = getattr(stub(channel.grpc), method)
                    return await call(request, timeout=left_s, metadata=channel.metadata)
                except grpc.aio.AioRpcError as failure:
                    error = _error_of(failure, address)
                    if isinstance(error, ConnectionLost | Unfinished):
                        lost = error
                    elif isinstance(error, NotLeader):
                        answered = Unavailable("no coordinator leads yet: check that most of them run")
                    elif isinstance(error, Unavailable):
                        answered = error
                    else:
                        raise error from failure
            wait_ms = 0 if attempt + 1 < len(self._addresses) else pause_ms(attempt, self._jitter())
            if self._clock.monotonic_ms() + wait_ms >= deadline_ms:
                raise lost or answered or Unavailable(f"no coordinator was reached: {unreached}")
            await asyncio.sleep(wait_ms / 1000)
        raise Unavailable("no coordinator is known")

    async def close(self) -> None:
        await self._channels.close()


def _error_of(failure: grpc.aio.AioRpcError, address: str) -> ServiceError:
    if failure.code() is grpc.StatusCode.UNIMPLEMENTED:
        return PreconditionFailed(
            f"what listens at {address} is not a coordinator, or one of an earlier release: correct `coordinators`, or "
            "upgrade it"
        )
    return from_rpc_error(failure)
