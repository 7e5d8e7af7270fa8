"""The writers of a soak: batches of puts, each sent after the last one's answer, and single deletes in between.

A writer has its own keys in a queue. A key leaves the queue while it is written and returns to its end. So each key has
a single last write, and all keys are written before one is written again.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections import deque
from collections.abc import Sequence
from typing import Self

from flotta import AsyncClient, Entry, FlottaError, Get, OutcomeUnknownError, Put, Request

from bench.soak.ledger import Ledger
from bench.soak.load_process import PAUSE_AFTER_FAILURE_S, Tally

KEY_FORMAT = b"item/%08d"
KEY_BYTES = len(KEY_FORMAT % 0)
VALUE_BYTES = 256
KEYS_PER_BATCH = 200
BATCHES_AT_ONCE = 2
SECONDS_PER_DELETION = 0.05
UNREAD_MAX = 2_000  # failed reads after which a writer stops reading back

Answer = Entry | int | FlottaError | None


def value_of(key: bytes, random: bytes) -> bytes:
    """A value ends with its key, so that any reader can check it."""
    return random + key


async def answers(client: AsyncClient, operations: Sequence[Request]) -> list[Answer]:
    """The answer to each operation, even if the whole batch failed."""
    try:
        return await client.batch(operations, return_errors=True)
    except FlottaError as error:
        return [error] * len(operations)


class Writer:
    """Writes the keys with these numbers, with a TTL if `ttl_s` is not 0."""

    def __init__(self, address: str, numbers: Sequence[int], ttl_s: float) -> None:
        self._keys = deque(KEY_FORMAT % number for number in numbers)
        self._ttl_ms = round(ttl_s * 1000) or None
        self._ledger = Ledger(ttl_s)
        self._usual = AsyncClient(address)
        self._without_ids = AsyncClient(address, idempotent_writes=False)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._usual.close()
        await self._without_ids.close()

    async def write(self, seconds: float, with_ids: bool) -> Tally:
        """Write batches and deletes for some seconds. Returns after the last answer."""
        tally = Tally()
        client = self._usual if with_ids else self._without_ids
        until = time.monotonic() + seconds
        async with asyncio.TaskGroup() as group:
            for _ in range(BATCHES_AT_ONCE):
                group.create_task(self._batches(client, until, tally))
            group.create_task(self._deletions(until, tally))
        return tally

    async def fill(self, puts: int) -> Tally:
        """Put this many keys, one after the other."""
        tally = Tally()
        for _ in range(0, puts, KEYS_PER_BATCH):
            await self._batch(self._usual, tally)
        return tally

    async def _batches(self, client: AsyncClient, until: float, tally: Tally) -> None:
        """Each of the parallel tasks adds its own rate, since they end at different times."""
        began, done = time.monotonic(), 0
        while time.monotonic() < until:
            done += await self._batch(client, tally)
        tally.keys_per_s += done / (time.monotonic() - began)

    async def _batch(self, client: AsyncClient, tally: Tally) -> int:
        """The number of keys that were acknowledged."""
        keys = [self._keys.popleft() for _ in range(KEYS_PER_BATCH)]
        random = secrets.token_bytes(VALUE_BYTES - KEY_BYTES)
        puts = [Put(key, value_of(key, random), ttl_ms=self._ttl_ms) for key in keys]
        began = time.time()
        results = await answers(client, puts)
        ended, done = time.time(), 0
        for key, result in zip(keys, results, strict=True):
            if isinstance(result, FlottaError):
                self._failed(key, value_of(key, random), result, tally)
            else:
                self._ledger.acknowledged(key, value_of(key, random), began, ended)
                done += 1
        self._keys.extend(keys)
        tally.calls += len(keys)
        if done == 0:
            await asyncio.sleep(PAUSE_AFTER_FAILURE_S)
        return done

    async def _deletions(self, until: float, tally: Tally) -> None:
        while time.monotonic() < until:
            key = self._keys.popleft()
            began = time.time()
            version = await tally.timed("delete", self._usual.delete(key), write=True)
            if not isinstance(version, FlottaError):
                self._ledger.acknowledged(key, None, began, time.time())
            elif isinstance(version, OutcomeUnknownError):
                self._ledger.unknown(key, None)
            self._keys.append(key)
            await asyncio.sleep(SECONDS_PER_DELETION)

    def _failed(self, key: bytes, value: bytes, error: FlottaError, tally: Tally) -> None:
        tally.refused("put", error, write=True)
        if isinstance(error, OutcomeUnknownError):
            self._ledger.unknown(key, value)

    async def read_back(self) -> Tally:
        """Read every written key and check its value. Stops early if most reads fail."""
        tally = Tally()
        keys = self._ledger.keys()
        for first in range(0, len(keys), KEYS_PER_BATCH):
            some = keys[first : first + KEYS_PER_BATCH]
            if tally.failed >= UNREAD_MAX:
                tally.messages.insert(
                    0, f"{len(keys) - first} keys were not read back, since {tally.failed} reads failed"
                )
                break
            asked = time.time()
            tally.calls += len(some)
            for key, entry in zip(some, await answers(self._usual, [Get(key) for key in some]), strict=True):
                self._check(key, entry, asked, tally)
        return tally

    def _check(self, key: bytes, entry: Answer, asked: float, tally: Tally) -> None:
        if isinstance(entry, FlottaError):
            tally.refused("read back", entry, write=False)
            return
        assert not isinstance(entry, int)
        tally.checked += 1
        objection = self._ledger.objection(key, entry.value if entry else None, asked, time.time())
        if objection:
            tally.went_wrong(f"{key.decode()}: {objection}")
