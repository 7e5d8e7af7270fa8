"""Connections by address, kept for later calls. A connection is never closed during a call."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from flotta_runtime.rpc.server import Channel, Dial


class ChannelPool:
    """Keeps at most `kept_max` connections, unless more are in use. Call `close()` at the end."""

    def __init__(self, dial: Dial, kept_max: int) -> None:
        self._dial = dial
        self._kept_max = kept_max
        self._channels: dict[str, Channel] = {}  # least recently used first
        self._used: list[str] = []  # the address of each open call

    async def close(self) -> None:
        for connection in list(self._channels.values()):
            await connection.close()
        self._channels.clear()

    @asynccontextmanager
    async def to(self, address: str) -> AsyncIterator[Channel]:
        found = self._channels.pop(address, None) or self._dial(address)
        self._channels[address] = found
        self._used.append(address)
        try:
            await self._make_room()
            yield found
        finally:
            self._used.remove(address)

    async def _make_room(self) -> None:
        while len(self._channels) > self._kept_max:
            idle = next((address for address in self._channels if address not in self._used), None)
            if idle is None:
                return
            await self._channels.pop(idle).close()
