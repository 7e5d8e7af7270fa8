"""Calls that wait for a database when it is closed get an error."""

from __future__ import annotations

import asyncio
import threading
import time
from pathlib import Path

import pytest
from flotta_embedded import AsyncDatabase, CommandTxn, Database, DatabaseClosed, DatabaseError, Registry

registry = Registry()


@registry.command("slow")
def slow(txn: CommandTxn) -> None:
    time.sleep(0.3)
    txn.put(b"k", b"v")


async def test_command_running_during_close_gets_an_answer(tmp_path: Path) -> None:
    async with AsyncDatabase(tmp_path, registry=registry) as db:
        running = asyncio.create_task(db.command("slow"))
        await asyncio.sleep(0.1)
    with pytest.raises(DatabaseError):
        await running


def test_close_releases_threads_that_use_the_database(tmp_path: Path) -> None:
    events: list[BaseException] = []

    def use(db: Database) -> None:
        try:
            while True:
                db.put(b"k", b"v")
        except DatabaseError as error:
            events.append(error)

    threads: list[threading.Thread] = []
    for number in range(4):
        with Database(tmp_path / str(number)) as db:
            threads += [threading.Thread(target=use, args=(db,), daemon=True) for _ in range(10)]
            for thread in threads[-10:]:
                thread.start()
            db.barrier()
    for thread in threads:
        thread.join()
    assert len(events) == len(threads)


def test_close_releases_a_watching_thread(tmp_path: Path) -> None:
    events: list[BaseException] = []
    waits = threading.Event()

    with Database(tmp_path) as db:
        changes = db.watch(b"k")

        def follow() -> None:
            try:
                for _ in changes:
                    waits.set()
            except DatabaseClosed as closed:
                events.append(closed)

        thread = threading.Thread(target=follow, daemon=True)
        thread.start()
        while not waits.is_set():  # until it has begun
            db.put(b"k", b"v")
    thread.join()
    assert len(events) == 1


async def test_watch_that_is_behind_learns_of_the_close(tmp_path: Path) -> None:
    async with AsyncDatabase(tmp_path) as db:
        changes = db.watch(b"k")
        first = asyncio.ensure_future(anext(changes))
        while not first.done():  # until it has begun
            await db.put(b"k", b"v")
        await first
        await db.put(b"k", b"unread")
    with pytest.raises(DatabaseClosed):
        async for change in changes:
            assert change.rows == [(b"k", b"v")]


def test_close_stops_the_database_threads(tmp_path: Path) -> None:
    before = set(threading.enumerate())
    with Database(tmp_path, registry=registry) as db:
        db.command("slow")
        new_threads = set(threading.enumerate()) - before
    assert new_threads
    for thread in new_threads:
        thread.join()
