"""Finishes the work that a handler or hook returns, such as a coroutine behind a decorator, or a task.

Invariant: a call succeeds only once the work that it has returned has succeeded. A generator is refused instead of
being run, because nothing would receive what it yields.
"""

from __future__ import annotations

import asyncio
import inspect
from concurrent.futures import Future

from flotta._hooks.async_blocks import RunOnLoop
from flotta.errors import InvalidArgumentError


def finish_work(result: object, source: str, run: RunOnLoop) -> None:
    """Block until the work has ended, and raise its exception. `source` names the function that has returned it."""
    while isinstance(result, Future):
        result = result.result()
    if not inspect.isawaitable(result):
        _refuse_lazy(result, source)
        return
    exits: list[SystemExit] = []

    async def await_on_loop() -> None:
        try:
            await await_work(result, source)
        except SystemExit as error:  # it would stop the loop if it left the task
            exits.append(error)

    run(await_on_loop())
    if exits:
        raise exits.pop()


async def await_work(result: object, source: str) -> None:
    """Like `finish_work`, in a task."""
    while True:
        work = asyncio.wrap_future(result) if isinstance(result, Future) else result
        if not inspect.isawaitable(work):
            break
        result = await work
        if result is work:  # some clients and rows of ORMs return themselves
            break
    _refuse_lazy(result, source)


def _refuse_lazy(result: object, source: str) -> None:
    is_generator = inspect.isgenerator(result) and inspect.getgeneratorstate(result) != inspect.GEN_CLOSED
    if is_generator or inspect.isasyncgen(result) or isinstance(result, map):
        kind = "map" if isinstance(result, map) else "generator"
        raise InvalidArgumentError(
            f"{source} returned a {kind}, whose code has not run; iterate over it in a `for` loop, and return nothing"
        )
