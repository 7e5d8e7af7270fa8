"""Calls to whichever coordinator answers.

Invariants: each attempt at a coordinator has a timeout, and the number of attempts of a call is bounded.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, TypeVar

import grpc.aio
from flotta_cluster.errors import NotLeader, ServiceError, Unavailable
from flotta_cluster.grpc_errors import from_rpc_error

from flotta_runtime.rpc.coordinator_choice import CoordinatorChoice
from flotta_runtime.rpc.server import Channels, Dial

S = TypeVar("S")
T = TypeVar("T")

RPC_TIMEOUT_MS = 1_500


class CoordinatorLink(CoordinatorChoice):
    """A connection to each coordinator, made when it is first used."""

    def __init__(
        self, coordinators: Sequence[str], dial: Dial, is_foreign: Callable[[str], object] = lambda _: False
    ) -> None:
        super().__init__(coordinators, is_foreign)
        self.channels = Channels(dial)
        self._stubs: dict[tuple[str, Callable[[grpc.aio.Channel], Any]], tuple[grpc.aio.Channel, Any]] = {}

    def stub(self, kind: Callable[[grpc.aio.Channel], S], address: str) -> S:
        """The stub of class `kind` for a coordinator. Stubs are kept, because a new one makes an object for each method
        of its service. Replaced certificates make a new connection, and that needs new stubs."""
        connection = self.channels[address].grpc
        kept = self._stubs.get((address, kind))
        if kept is None or kept[0] is not connection:
            kept = self._stubs[address, kind] = connection, kind(connection)
        made: S = kept[1]
        return made

    async def call(
        self,
        kind: Callable[[grpc.aio.Channel], S],
        method: Callable[[S], Callable[..., Awaitable[T]]],
        request: Any,
        *,
        timeout_ms: int = RPC_TIMEOUT_MS,
        hedge_ms: int = 0,
        avoid: str = "",
    ) -> T:
        """The answer of the first coordinator that serves the call. `kind` is the class of the stub, and `method` picks
        one of its methods. `timeout_ms` is the time for each attempt. After `hedge_ms` without an answer the next
        coordinator is asked as well; 0: only after a failure, such as a timeout. In both cases several coordinators may
        carry the call out. `avoid` is asked last.

        Unavailable if no coordinator has served the call, which may have been carried out; any other error is a
        coordinator's answer."""
        queue = sorted(self.in_order(), key=lambda address: address == avoid)
        addresses_max = 2 * len(queue)
        attempts = Counter[str]()
        running: set[asyncio.Task[tuple[str, T | grpc.aio.AioRpcError]]] = set()
        last: ServiceError = Unavailable("no coordinator answers")

        async def attempt(address: str) -> tuple[str, T | grpc.aio.AioRpcError]:
            metadata = self.channels[address].metadata
            try:
                asking = method(self.stub(kind, address))(request, timeout=timeout_ms / 1000, metadata=metadata)
                return address, await asking
            except grpc.aio.AioRpcError as error:
                return address, error

        try:
            while queue or running:
                if queue:
                    address = queue.pop(0)
                    if attempts[address] >= 2 or len(attempts) > addresses_max:
                        continue
                    attempts[address] += 1
                    running.add(asyncio.create_task(attempt(address), name=f"coordinator {address}"))
                timeout_s = hedge_ms / 1000 if queue and hedge_ms else None
                done, running = await asyncio.wait(running, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
                for address, answer in (task.result() for task in done):
                    if not isinstance(answer, grpc.aio.AioRpcError):
                        self.preferred = address
                        return answer
                    last = from_rpc_error(answer)
                    if isinstance(last, NotLeader):
                        queue = [last.leader_hint, *queue] if last.leader_hint else queue
                    elif answer.code() not in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED):
                        raise last from answer
        finally:
            for task in running:
                task.cancel()
            await asyncio.gather(*running, return_exceptions=True)
        hint = "; it answers without TLS" if "WRONG_VERSION_NUMBER" in last.message else ""  # BoringSSL's error
        raise Unavailable(f"no coordinator could serve the call: {last.message}{hint}")

    async def close(self) -> None:
        self._stubs.clear()
        await self.channels.close()
