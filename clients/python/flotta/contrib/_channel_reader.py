"""Moves the messages of a channel, or of all channels of one process, from the table to their receivers.

Invariants: a row is deleted before it is delivered, so no message arrives twice. Rows are fetched only while a receiver
waits. A deleted row goes to a buffer, so a cancelled receiver leaves its message for the next one.
"""

from __future__ import annotations

import asyncio
import logging
import time
import uuid
from collections import deque
from collections.abc import Callable
from typing import NamedTuple

import msgpack

from flotta import AsyncTable, AsyncWatch, CompactedError, Entry, NoTableError
from flotta._observers.running_calls import background_context
from flotta.contrib._tables import OUTAGE_ERRORS, SharedTable

logger = logging.getLogger("flotta.contrib.channels")
BACKOFF_S = 0.5
SWEEP_INTERVAL_S = 10.0


class BufferedMessage(NamedTuple):
    """A channel's message that waits for its receiver."""

    body: bytes
    expire_time: float


class ChannelReader:
    """Moves the messages of channels from the table to their receivers.

    Reads the rows under `prefix`. With `is_shared`, other processes compete for them.
    """

    def __init__(self, table: SharedTable, prefix: str, get_capacity: Callable[[str], int], *, is_shared: bool) -> None:
        self._table = table
        self._prefix = prefix
        self._get_capacity = get_capacity
        self._is_shared = is_shared
        self._buffers: dict[str, deque[BufferedMessage]] = {}
        self._waiters: dict[str, list[asyncio.Future[None]]] = {}
        self._task: asyncio.Task[None] | None = None
        self._receivers = 0  # includes those that were woken, and may wait again
        self._is_claiming = False
        self._next_sweep = 0.0

    async def receive(self, channel: str) -> bytes:
        self._receivers += 1
        try:
            while (body := self._pop(channel)) is None:
                await self._wait(channel)
            return body
        finally:
            self._receivers -= 1

    def is_idle(self) -> bool:
        """Whether a new reader could replace this one without losing a message."""
        return not self._receivers and not self._is_claiming and not any(self._buffers.values())

    def clear(self) -> None:
        self._buffers.clear()

    def _pop(self, channel: str) -> bytes | None:
        buffer = self._buffers.get(channel)
        while buffer:
            message = buffer.popleft()
            if message.expire_time > time.time():
                return message.body
        return None

    async def _wait(self, channel: str) -> None:
        loop = asyncio.get_running_loop()
        if self._task is None or self._task.done():
            self._task = background_context().run(loop.create_task, self._run())
        elif self._task.get_loop() is not loop:
            if self._waiters:
                raise RuntimeError("two event loops cannot receive from one channel layer at the same time")
            self._task = background_context().run(loop.create_task, self._run())
        waiter = loop.create_future()
        self._waiters.setdefault(channel, []).append(waiter)
        try:
            await waiter
        except asyncio.CancelledError:
            self._abandon(channel, waiter)
            raise

    def _abandon(self, channel: str, waiter: asyncio.Future[None]) -> None:
        waiters = self._waiters.get(channel, [])
        if waiter in waiters:
            waiters.remove(waiter)
        if not waiters:
            self._waiters.pop(channel, None)
        if self._task is not None and not self._waiters and not self._is_claiming:
            self._task.cancel()
            self._task = None

    def _wake(self, channel: str, error: Exception | None = None) -> None:
        for waiter in self._waiters.pop(channel, []):
            if waiter.cancelled():
                continue
            if error is None:
                waiter.set_result(None)
            else:
                waiter.set_exception(error)

    def _is_wanted(self) -> bool:
        """Whether the calling task should continue. That of an earlier event loop must not serve the next one."""
        return bool(self._waiters) and self._task is asyncio.current_task()

    async def _run(self) -> None:
        while self._is_wanted():
            try:
                await self._table.arun(self._serve)
            except (*OUTAGE_ERRORS, CompactedError, NoTableError) as error:
                await self._back_off(error)
            except Exception as error:  # the receivers raise it
                for channel in list(self._waiters):
                    self._wake(channel, error)

    async def _serve(self, table: AsyncTable[bytes]) -> None:
        await self._drain(table)
        if not self._is_wanted():
            return
        async with table.watch(self._prefix) as changes:
            await self._drain(table)  # the rows that arrived before the watch started
            while self._is_wanted():
                await _await_put(changes)
                await self._drain(table)

    async def _drain(self, table: AsyncTable[bytes]) -> None:
        while self._is_wanted() and (rows := await self._read_oldest(table)):
            self._is_claiming = True
            try:
                is_claimed = await self._claim(table, rows)
            finally:
                self._is_claiming = False
            if is_claimed:
                self._deliver(rows)

    async def _read_oldest(self, table: AsyncTable[bytes]) -> list[Entry[bytes]]:
        """One page only, because a second one could show a message without the one that was sent before it."""
        if self._is_shared:
            limit = 1
        else:
            limit = max(1, self._get_capacity(next(iter(self._waiters))))
        async for page in table.scan(self._prefix, limit=limit).pages():
            if page.entries:
                return list(page.entries)
        return []

    async def _claim(self, table: AsyncTable[bytes], rows: list[Entry[bytes]]) -> bool:
        """Delete the rows. Returns False if another process was first, or if they expired during an outage."""
        request_id = uuid.uuid4().hex  # a retry gets the result of an attempt whose reply was lost
        while True:
            try:
                if self._is_shared:
                    return await table.delete(rows[0].key, request_id=request_id) is not None
                await table.delete_many([row.key for row in rows])
                return True
            except OUTAGE_ERRORS as error:
                await self._back_off(error)
            if all(row.expire_time_ms / 1000 <= time.time() for row in rows):
                return False

    def _deliver(self, rows: list[Entry[bytes]]) -> None:
        self._sweep()
        if expired := sum(row.expire_time_ms / 1000 <= time.time() for row in rows):
            logger.warning("%d messages expired as they arrived; if this repeats, check this machine's clock", expired)
        for row in rows:
            channels, body = msgpack.unpackb(row.value)
            message = BufferedMessage(body, row.expire_time_ms / 1000)
            for channel in channels:
                if channel not in self._buffers:
                    self._buffers[channel] = deque(maxlen=self._get_capacity(channel))
                buffer = self._buffers[channel]
                if len(buffer) == buffer.maxlen:
                    logger.info("the channel %s is full, and loses its oldest message", channel)
                buffer.append(message)
                self._wake(channel)

    def _sweep(self) -> None:
        """Drop the buffers of channels that are no longer read."""
        if time.monotonic() < self._next_sweep:
            return
        self._next_sweep = time.monotonic() + SWEEP_INTERVAL_S
        for channel, buffer in list(self._buffers.items()):
            if not buffer or buffer[-1].expire_time <= time.time():
                del self._buffers[channel]

    async def _back_off(self, error: Exception) -> None:
        logger.warning("cannot receive from the table %s, and will retry: %s", self._table.name, error)
        await asyncio.sleep(BACKOFF_S)


async def _await_put(changes: AsyncWatch[bytes]) -> None:
    while (change := await changes.next()) is not None:
        if change.entries:
            return
