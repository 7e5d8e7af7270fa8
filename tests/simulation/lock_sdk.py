"""Runs the SDK's asynchronous client in a simulated process that can be paused, over a network that loses its calls.

Everything above the gRPC channel is production code, including retries and the choice of a gateway. Pipelines are off.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterator
from contextlib import contextmanager
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import grpc
from flotta import attempts
from flotta._async import channels, lock_lease, pipeline_manager
from flotta_embedded.testing.clock import US_PER_S, stream
from flotta_embedded.testing.outsider import Outsider
from flotta_embedded.testing.rpc import SimChannel, status_error
from flotta_embedded.testing.wires import Wires

LOSSES = ("request lost", "reply lost", "reply broken", "reply late")
NO_HEARTBEATS = "no heartbeats"  # other calls arrive, so a client gets locks whose first lease then runs out


class ClientProcess(Outsider):
    """`faults`: by namespace, what its calls may meet: any of `LOSSES`, `NO_HEARTBEATS`, or "" for nothing."""

    def __init__(self, wires: Wires, number: int) -> None:
        super().__init__(wires.world.scheduler, number)
        self.wires = wires
        self.name = f"client-{number}"
        self.rng = stream(wires.world.seed, f"locks/{self.name}")
        self.faults: dict[str, tuple[str, ...]] = {}
        self.paused_until_us = 0

    def _turn(self) -> None:
        if self._scheduler.now_us < self.paused_until_us:
            self._scheduler.at(self.paused_until_us, self._turn)
        else:
            super()._turn()


class _LossyChannel:
    def __init__(self, process: ClientProcess, address: str) -> None:
        self._process = process
        self._channel = SimChannel(process.wires, process, address, None)
        self.close = self._channel.close

    def unary_unary(self, path: str, _: None, parse: Any) -> Any:
        process, send = self._process, self._channel.unary_unary(path, bytes, parse)

        async def call(message: bytes, timeout: float, metadata: Any) -> Any:
            possible = next((faults for name, faults in process.faults.items() if name.encode() in message), ("",))
            fault = process.rng.choice(possible)
            if fault == NO_HEARTBEATS:
                fault = "request lost" if path.endswith("/KeepAlive") else process.rng.choice(("", "reply late"))
            process.wires.world.transcript.count("calls_disturbed", bool(fault))
            try:
                async with asyncio.timeout(timeout):
                    reply = None if fault == "request lost" else await send(message, timeout, metadata)
                    if fault == "reply broken":
                        raise status_error(grpc.StatusCode.UNAVAILABLE, "the connection broke")
                    if fault:
                        await asyncio.sleep(process.rng.uniform(0, 3) if fault == "reply late" else 2 * timeout)
                    return reply
            except TimeoutError:
                raise status_error(grpc.StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded") from None

        return call


@contextmanager
def simulated_sdk(wires: Wires, processes: list[ClientProcess]) -> Iterator[None]:
    """Give the SDK the virtual clock and network. Its calls must run in one of `processes`."""
    scheduler = wires.world.scheduler

    def connect(tls: None, address: str) -> _LossyChannel:
        (process,) = (process for process in processes if process.loop is asyncio.get_running_loop())
        return _LossyChannel(process, address)

    async def is_reached(channel: _LossyChannel, timeout_s: float) -> str:
        return ""

    with (
        patch.dict(os.environ, {pipeline_manager.VARIABLE: "0"}),
        patch.multiple(channels, connect=connect, why_unreached=is_reached),
        patch.multiple(
            attempts,
            time=SimpleNamespace(monotonic=lambda: scheduler.now_us / US_PER_S),
            _JITTER=stream(wires.world.seed, "locks/backoff"),
        ),
        patch.object(lock_lease, "SYSTEM_CLOCK", SimpleNamespace(elapsed_ms=lambda: scheduler.now_ms)),
    ):
        yield
