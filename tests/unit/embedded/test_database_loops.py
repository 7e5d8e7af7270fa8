"""An AsyncDatabase refuses calls from another event loop than its own, such as that of another test."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest
from flotta_embedded import AsyncDatabase, WrongLoop

CALLS: dict[str, Callable[[AsyncDatabase], Awaitable[object]]] = {
    "put": lambda db: db.put(b"k", b"new"),
    "command_many": lambda db: db.command_many([("db.put", "", b"k", b"new")]),
    "request_id": lambda db: db.command("db.put", "", b"k", b"new", request_id="mine"),
    "snapshot": lambda db: db.snapshot("session", 0, 1_000),
    "watch": lambda db: anext(db.watch(b"k")),
    "transfer": lambda db: db.transfer_leadership("node-1"),
    "close": lambda db: db.close(),
}


async def call(name: str, db: AsyncDatabase) -> None:
    async with asyncio.timeout(10):
        await CALLS[name](db)


@pytest.mark.parametrize("name", CALLS)
async def test_loop_in_another_thread_is_refused_without_effect(name: str, tmp_path: Path) -> None:
    async with AsyncDatabase(tmp_path) as db:
        await db.put(b"k", b"old")
        with pytest.raises(WrongLoop, match="was started on another event loop"):
            await asyncio.to_thread(asyncio.run, call(name, db))
        await db.barrier()
        async with db.read() as now:
            assert now.get(b"k") == b"old"


def test_loop_that_alternates_with_the_database_loop_is_refused(tmp_path: Path) -> None:
    with asyncio.Runner() as home, asyncio.Runner() as other:
        db = AsyncDatabase(tmp_path)
        home.run(db.start())
        for name in CALLS:
            with pytest.raises(WrongLoop):
                other.run(call(name, db))
        home.run(db.put(b"k", b"v"))
        home.run(db.close())


def test_loop_may_resume_in_another_thread(tmp_path: Path) -> None:
    loop, db = asyncio.new_event_loop(), AsyncDatabase(tmp_path)
    loop.run_until_complete(db.start())

    async def in_thread(work: Awaitable[None]) -> None:
        await work

    async def elsewhere() -> None:
        await asyncio.to_thread(loop.run_until_complete, in_thread(db.put(b"k", b"v")))

    asyncio.run(elsewhere())
    loop.run_until_complete(db.close())
    loop.close()
