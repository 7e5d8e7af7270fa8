"""Processes that load the cluster of a soak. Each runs one command at a time, and answers with its results.

They are separate processes so that writers do not slow each other, and so that their CPU time can be split from the
cluster's.
"""

from __future__ import annotations

import asyncio
import multiprocessing
import signal
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from multiprocessing.connection import Connection
from typing import Any, Self, TypeVar

from flotta import FlottaError, OutcomeUnknownError

T = TypeVar("T")
MESSAGES_MAX = 5
PAUSE_AFTER_FAILURE_S = 0.1  # otherwise a cluster that refuses at once would get thousands of requests a second
STOP_S = 2


@dataclass
class Tally:
    """The results of calls. `unknown` counts writes that may have been done; these are not failures."""

    keys_per_s: float = 0.0
    times_ms: dict[str, list[float]] = field(default_factory=lambda: defaultdict(list))
    calls: int = 0
    failed: int = 0
    unknown: int = 0
    checked: int = 0
    wrong: int = 0
    messages: list[str] = field(default_factory=list)

    def went_wrong(self, what: str) -> None:
        """Record a wrong answer."""
        self.wrong += 1
        self.report_error(what)

    def refused(self, what: str, error: FlottaError, *, write: bool, count: int = 1) -> None:
        if write and isinstance(error, OutcomeUnknownError):
            self.unknown += count
        else:
            self.failed += count
            self.report_error(f"{what}: {type(error).__name__}: {error}")

    def report_error(self, what: str) -> None:
        if len(self.messages) < MESSAGES_MAX and what not in self.messages:
            self.messages.append(what)

    async def timed(self, figure: str, call: Awaitable[T], *, write: bool = False) -> T | FlottaError:
        """The answer of a call, or its error. Only answers are timed."""
        self.calls += 1
        began = time.perf_counter()
        try:
            answer = await call
        except FlottaError as error:
            self.refused(figure, error, write=write)
            await asyncio.sleep(PAUSE_AFTER_FAILURE_S)
            return error
        self.times_ms[figure].append((time.perf_counter() - began) * 1000)
        return answer

    def add(self, other: Tally) -> None:
        """Add the results of a process that ran at the same time."""
        self.keys_per_s += other.keys_per_s
        for figure, times in other.times_ms.items():
            self.times_ms[figure] += times
        self.count(other)

    def count(self, other: Tally) -> None:
        """Add counts and problems, without rates and times."""
        self.calls += other.calls
        self.failed += other.failed
        self.unknown += other.unknown
        self.checked += other.checked
        self.wrong += other.wrong
        for what in other.messages:
            self.report_error(what)


class LoadProcess:
    """A process that creates `work(*arguments)` and calls its methods."""

    def __init__(self, work: Callable[..., Any], *arguments: object) -> None:
        context = multiprocessing.get_context("spawn")  # gRPC does not survive a fork
        self._pipe, theirs = context.Pipe()
        self._process = context.Process(target=_run, args=(theirs, work, arguments), daemon=True)
        self._process.start()
        theirs.close()

    def begin(self, method: str, *arguments: object) -> None:
        self._pipe.send((method, arguments))

    def result(self) -> Tally:
        """The result of the method that began last."""
        try:
            answer = self._pipe.recv()
        except EOFError:
            raise SystemExit("error: a process of the load ended; the reason is printed above") from None
        assert isinstance(answer, Tally)
        return answer

    @property
    def pid(self) -> int:
        assert self._process.pid is not None
        return self._process.pid

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._pipe.close()
        self._process.join(STOP_S)
        if self._process.is_alive():
            self._process.terminate()
            self._process.join()


def _run(pipe: Connection, work: Callable[..., Any], arguments: tuple[object, ...]) -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the main process handles it, and ends this one
    asyncio.run(_serve(pipe, work, arguments))


async def _serve(pipe: Connection, work: Callable[..., Any], arguments: tuple[object, ...]) -> None:
    async with work(*arguments) as made:
        while True:
            try:
                method, given = await asyncio.to_thread(pipe.recv)
                pipe.send(await getattr(made, method)(*given))
            except (EOFError, ConnectionError):  # the soak has ended
                return
