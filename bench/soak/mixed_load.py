"""The load of a soak besides its batches: single gets, a queue, prefix scans and counts.

Gets, scans and counts begin at a fixed rate, so that they take the same CPU time in every minute. The queue has one
consumer, which must get each job once and in order.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections import deque
from collections.abc import Sequence
from typing import Self

from flotta import AsyncClient, Entry, FlottaError, OutcomeUnknownError, Put

from bench.soak.load_process import Tally
from bench.soak.writers import KEY_BYTES, KEY_FORMAT

GETTERS = 4
SECONDS_PER_GET = 0.02
SECONDS_PER_SCAN = 0.1
DIGITS_LEFT_OPEN = 2  # so a prefix has 100 keys
QUEUE = b"queue/"
JOB_FORMAT = QUEUE + b"%012d"
JOBS_AT_ONCE = 20
LOOKS = 5
LOOKS_S = 20


class Others:
    """Reads the `keys` keys of the writers, and runs a queue under keys of its own."""

    def __init__(self, address: str, keys: int) -> None:
        self._client = AsyncClient(address)
        self._keys = keys
        self._choose = random.Random(5)
        self._jobs = 0
        self._waiting: deque[bytes] = deque()
        self._in_doubt: set[bytes] = set()  # jobs whose put or delete has an unknown outcome

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._client.close()

    async def live(self, seconds: float) -> Tally:
        """Do all of it for some seconds."""
        tally = Tally()
        until = time.monotonic() + seconds
        async with asyncio.TaskGroup() as group:
            for _ in range(GETTERS):
                group.create_task(self._gets(until, tally))
            group.create_task(self._scans(until, tally))
            group.create_task(self._queue(until, tally))
        return tally

    async def work_off(self, jobs: int) -> Tally:
        """Put jobs into the queue and take them out."""
        tally = Tally()
        for _ in range(0, jobs, JOBS_AT_ONCE):
            await self._put_jobs(tally)
            await self._take_jobs(tally)
        return tally

    async def look(self, times: int) -> Tally:
        """Read the queue several times while it is empty."""
        tally = Tally()
        await self._take_jobs(tally)
        await self._look(times, tally)
        return tally

    def _any_key(self) -> bytes:
        return KEY_FORMAT % self._choose.randrange(self._keys)

    async def _gets(self, until: float, tally: Tally) -> None:
        while time.monotonic() < until:
            key, next_at = self._any_key(), time.monotonic() + SECONDS_PER_GET
            entry = await tally.timed("get", self._client.get(key))
            if isinstance(entry, Entry) and not entry.value.endswith(key):
                tally.went_wrong(f"{key.decode()} holds the value of {entry.value[-KEY_BYTES:]!r}")
            await asyncio.sleep(next_at - time.monotonic())

    async def _scans(self, until: float, tally: Tally) -> None:
        while time.monotonic() < until:
            prefix, next_at = self._any_key()[:-DIGITS_LEFT_OPEN], time.monotonic() + SECONDS_PER_SCAN
            rows = await tally.timed("prefix scan", self._rows(prefix))
            if not isinstance(rows, FlottaError):
                keys = [row.key for row in rows]
                if keys != sorted({key for key in keys if key.startswith(prefix)}):
                    tally.went_wrong(f"a scan of {prefix.decode()} shows keys twice, out of order or of others")
            count = await tally.timed("count", self._client.count(prefix))
            if isinstance(count, int) and count > 10**DIGITS_LEFT_OPEN:
                tally.went_wrong(f"{count} keys counted under {prefix.decode()}")
            await asyncio.sleep(next_at - time.monotonic())

    async def _rows(self, prefix: bytes, limit: int | None = None) -> Sequence[Entry]:
        return [entry async for entry in self._client.scan(prefix, limit=limit)]

    async def _queue(self, until: float, tally: Tally) -> None:
        while time.monotonic() < until:
            await self._put_jobs(tally)
            await self._take_jobs(tally)
            await self._look(LOOKS, tally)

    async def _put_jobs(self, tally: Tally) -> None:
        keys = [JOB_FORMAT % (self._jobs + number) for number in range(JOBS_AT_ONCE)]
        self._jobs += JOBS_AT_ONCE
        results = await tally.timed(
            "put jobs", self._client.batch([Put(key, b"job") for key in keys], return_errors=True), write=True
        )
        if isinstance(results, FlottaError):
            if isinstance(results, OutcomeUnknownError):
                self._in_doubt.update(keys)
            return
        for key, result in zip(keys, results, strict=True):
            if not isinstance(result, FlottaError):
                self._waiting.append(key)
                continue
            tally.refused("put job", result, write=True)
            if isinstance(result, OutcomeUnknownError):
                self._in_doubt.add(key)

    async def _take_jobs(self, tally: Tally) -> None:
        while self._waiting:
            first = await tally.timed("take", self._rows(QUEUE, limit=1))
            if isinstance(first, FlottaError):
                return  # the next round takes the rest
            found = first[0].key if first else b""
            if found == self._waiting[0]:
                self._waiting.popleft()
            elif found not in self._in_doubt:
                tally.went_wrong(f"the first job is {found!r}, not {self._waiting.popleft()!r}")
            if found:
                await self._delete(found, tally)

    async def _delete(self, job: bytes, tally: Tally) -> None:
        result = await tally.timed("delete job", self._client.delete(job), write=True)
        if isinstance(result, FlottaError):  # it may still be there, and is then taken once more
            self._in_doubt.add(job)
        else:
            self._in_doubt.discard(job)

    async def _look(self, times: int, tally: Tally) -> None:
        """Only reads that find nothing are timed. The first one without an answer ends it, as does the time limit."""
        until = time.monotonic() + LOOKS_S
        for _ in range(times if not self._waiting else 0):
            if time.monotonic() > until:
                return
            found = await tally.timed("empty queue", self._rows(QUEUE, limit=1))
            if isinstance(found, FlottaError):
                return
            if not found:
                continue
            tally.times_ms["empty queue"].pop()
            if found[0].key not in self._in_doubt:
                tally.went_wrong(f"{found[0].key!r} is in the empty queue")
            await self._delete(found[0].key, tally)
