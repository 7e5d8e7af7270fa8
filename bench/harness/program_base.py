"""What all benchmark programs share. A program is a child process that uses a store, and runs the benchmark's requests.

    python -m MODULE SYSTEM ARGUMENTS

ARGUMENTS are the arguments of the system's class, in JSON. Each line on the standard input is a request, `[method,
{arguments}]`, and is answered with one line. The first line of output says that the program is ready.
"""

from __future__ import annotations

import asyncio
import json
import sys
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import asdict

from bench.harness.stats import Load, load_from

KEY = b"%06d-%08d"  # number of the load, number of the command

Put = Callable[[bytes, bytes], Awaitable[object]]


def keys_of(load: int, calls: int) -> list[bytes]:
    """The keys of a load. Each command has its own, so that it can be checked later."""
    return [KEY % (load, number) for number in range(calls)]


class Program:
    """What every program can do."""

    async def start(self) -> None:
        """Return once the program is ready."""

    async def leads(self) -> bool:
        """Whether this process is the one that accepts puts."""
        return True

    async def put(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        """Put a value, given in hexadecimal, under each key of a load."""
        raise NotImplementedError


async def put_all(
    put: Put, keys: Sequence[bytes], value: bytes, in_flight: int, on_ack: Callable[[bytes], object] | None = None
) -> Load:
    """`in_flight` tasks share the keys. `on_ack` gets each key after its put was acknowledged."""
    left, times_ms = iter(keys), list[float]()

    async def task() -> None:
        for key in left:
            before_s = time.perf_counter()
            await put(key, value)
            times_ms.append((time.perf_counter() - before_s) * 1e3)
            if on_ack is not None:
                on_ack(key)

    began_s = time.perf_counter()
    async with asyncio.TaskGroup() as tasks:
        for _ in range(in_flight):
            tasks.create_task(task())
    return load_from(times_ms, len(keys), time.perf_counter() - began_s)


async def main(words: Sequence[str], systems: Mapping[str, Callable[..., Program]]) -> None:
    system, arguments = words
    program = systems[system](**json.loads(arguments))
    await program.start()
    print(json.dumps("ready"), flush=True)
    while line := await asyncio.to_thread(sys.stdin.readline):
        method, given = json.loads(line)
        answer = await getattr(program, method)(**given)
        print(json.dumps(answer, default=asdict), flush=True)
