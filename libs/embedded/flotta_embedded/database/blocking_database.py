"""The embedded database for ordinary programs and notebooks: the calls of `AsyncDatabase` without `await`, from any
thread except its own. Its commands cannot make them.

The database runs on an event loop in its own thread. Session reads, and the reads of a single node, usually need no
turn of that loop.
"""

from __future__ import annotations

import asyncio
import atexit
import os
import threading
import weakref
from collections.abc import Collection, Coroutine, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from queue import SimpleQueue
from typing import Any, Final, Generic, Self, TypeVar

from flotta_cluster.requests.omitted import OMITTED
from flotta_replica.range_arguments import checked_prefix
from flotta_replica.registry import Registry
from flotta_runtime.rpc.server import GrpcService
from flotta_runtime.tls.process_tls import TlsFiles

from flotta_embedded.database import forks
from flotta_embedded.database.async_calls import TIMEOUT_MS
from flotta_embedded.database.async_database import (
    COMMAND_LIMIT_MS,
    ELECTION_TIMEOUT_MS,
    FORKED,
    START_TIMEOUT_MS,
    AsyncDatabase,
    Member,
)
from flotta_embedded.database.commands.command_txn import checked_table
from flotta_embedded.database.reruns import Opening
from flotta_embedded.database.rounds import is_in_command
from flotta_embedded.database.snapshots import Consistency, Snapshot
from flotta_embedded.database.watches import KEEP_MS, Change, Watch
from flotta_embedded.errors import DatabaseClosed

END_S: Final = 1.0
T = TypeVar("T")


class Database:
    """See `AsyncDatabase`, whose arguments these are. It starts when created. Close it, or use it in a `with` block."""

    def __init__(
        self,
        path: str | Path,
        *,
        node: str = "node-1",
        peers: Mapping[str, str] | None = None,
        registry: Registry | None = None,
        listen: str = "",
        token: str = "",
        tls: TlsFiles | None = None,
        insecure: bool = False,
        services: Sequence[GrpcService] = (),
        open_services: Collection[str] = (),
        command_limit_ms: int = COMMAND_LIMIT_MS,
        start_timeout_ms: int = START_TIMEOUT_MS,
        election_timeout_ms: int = ELECTION_TIMEOUT_MS,
        unsafe_survivor: bool = False,
    ) -> None:
        forks.check()  # before the thread starts
        self._database = AsyncDatabase(
            path,
            node=node,
            peers=peers,
            registry=registry,
            listen=listen,
            token=token,
            tls=tls,
            insecure=insecure,
            services=services,
            open_services=open_services,
            command_limit_ms=command_limit_ms,
            start_timeout_ms=start_timeout_ms,
            election_timeout_ms=election_timeout_ms,
            unsafe_survivor=unsafe_survivor,
        )
        self._opening = Opening(path)
        for earlier in tuple(_open):
            if self._opening.is_rerun_of(earlier._opening):
                earlier.close()
                earlier._database._release_directory()
        self._pid = os.getpid()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=_serve, args=(self._loop,), name="database", daemon=True)
        self._thread.start()
        self._lock = threading.RLock()  # a signal handler may make a call during another one
        self._calls: dict[asyncio.Task[Any], _PendingCall[Any]] = {}
        self._has_ended = False
        try:
            self._run(self._database.start())
        except BaseException:
            asyncio.run_coroutine_threadsafe(_others_end(), self._loop).result()
            self._end()
            raise
        self._forgotten = weakref.finalize(self, _leave, self._database, self._loop, self._thread, self._pid)
        self._forgotten.atexit = False
        _open.add(self)

    def close(self) -> None:
        """See `AsyncDatabase`. The database also closes automatically when the program's last non-daemon thread
        exits, when it is garbage-collected, or when the same notebook cell opens it again."""
        if not self._loop.is_closed() and os.getpid() == self._pid:
            try:
                self._run(self._database.close())
            finally:
                self._forgotten.detach()
                self._end()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def command(self, name: str, *arguments: Any, timeout_ms: int = TIMEOUT_MS, request_id: str = "") -> Any:
        return self._run(self._database.command(name, *arguments, timeout_ms=timeout_ms, request_id=request_id))

    def command_many(self, calls: Sequence[Sequence[Any]], *, timeout_ms: int = TIMEOUT_MS) -> list[Any]:
        return self._run(self._database.command_many(calls, timeout_ms=timeout_ms))

    def outcome(self, request_id: str) -> tuple[Any] | None:
        return self._run(self._database.outcome(request_id))

    def put(self, key: bytes, value: bytes, *, table: str = OMITTED) -> None:
        self._run(self._database.put(key, value, table=table))

    def put_many(
        self,
        rows: Mapping[bytes, bytes] | Iterable[tuple[bytes, bytes]],
        *,
        table: str = OMITTED,
        timeout_ms: int = 60_000,
    ) -> None:
        self._run(self._database.put_many(rows, table=table, timeout_ms=timeout_ms))

    def put_if_absent(self, key: bytes, value: bytes, *, table: str = OMITTED) -> bool:
        return self._run(self._database.put_if_absent(key, value, table=table))

    def compare_and_swap(self, key: bytes, expected: bytes | None, value: bytes, *, table: str = OMITTED) -> bool:
        return self._run(self._database.compare_and_swap(key, expected, value, table=table))

    def compare_and_remove(self, key: bytes, expected: bytes, *, table: str = OMITTED) -> bool:
        return self._run(self._database.compare_and_remove(key, expected, table=table))

    def remove(self, key: bytes, *, table: str = OMITTED) -> bool:
        return self._run(self._database.remove(key, table=table))

    def barrier(self) -> int:
        return self._run(self._database.barrier())

    def read(
        self, consistency: Consistency = "linearizable", *, after: int = 0, timeout_ms: int = TIMEOUT_MS
    ) -> Snapshot:
        if after or not self._database._can_read_now(consistency):
            return self._run(self._database.snapshot(consistency, after, timeout_ms))
        return self._database.snapshot_now()

    def keep_history(self, seconds: float = KEEP_MS / 1000) -> int:
        return self._run(self._database.keep_history(seconds))

    def watch(self, prefix: bytes = OMITTED, *, table: str = OMITTED, after: int | None = None) -> Iterator[Change]:
        """See `AsyncDatabase`. Without `after` the watch starts at this call."""
        reader = self._database._history(checked_prefix(prefix), checked_table(table), after)
        self._run(reader.renew())
        return Watch(lambda received: self._run(reader.peek(received)))

    @property
    def trouble(self) -> str:
        return self._database.trouble

    @property
    def is_leader(self) -> bool:
        return self._database.is_leader

    @property
    def leader(self) -> str | None:
        return self._database.leader

    @property
    def revision(self) -> int:
        return self._database.revision

    def members(self) -> list[Member]:

        async def members() -> list[Member]:
            return self._database.members()

        return self._run(members())

    def add_member(self, name: str, address: str, *, timeout_ms: int = TIMEOUT_MS) -> None:
        self._run(self._database.add_member(name, address, timeout_ms=timeout_ms))

    def remove_member(self, name: str, *, timeout_ms: int = TIMEOUT_MS) -> None:
        self._run(self._database.remove_member(name, timeout_ms=timeout_ms))

    def transfer_leadership(self, to: str) -> None:
        self._run(self._database.transfer_leadership(to))

    def compact(self) -> None:
        self._run(self._database.compact())

    def _run(self, work: Coroutine[Any, Any, T]) -> T:
        if os.getpid() != self._pid:
            work.close()
            raise DatabaseClosed(FORKED)
        if is_in_command() or threading.get_ident() == self._thread.ident:
            work.close()
            raise RuntimeError("a command cannot call the database that runs it: read and write with its `txn`")
        call = _PendingCall(work, self._calls)
        try:
            with self._lock:
                if self._has_ended:
                    work.close()
                    raise DatabaseClosed(f"the database is closed: {self._database.trouble}")
                self._loop.call_soon_threadsafe(call.begin)
            call.finished.get()
        except BaseException:  # such as Ctrl-C: the caller is no longer waiting
            with self._lock:
                if not self._has_ended:
                    self._loop.call_soon_threadsafe(call.cancel)
            raise
        if call.errors:
            raise call.errors.pop()  # a cycle through its traceback would keep a forgotten database open
        return call.result

    def _end(self) -> None:
        with self._lock:
            if not self._has_ended:
                self._has_ended = True
                asyncio.run_coroutine_threadsafe(_stop_after(self._calls), self._loop)
        self._thread.join()


class _PendingCall(Generic[T]):
    """A call from another thread; the methods run on the loop. The caller waits on a queue, not on a future: Ctrl-C can
    leave the lock of a future held, and the loop would then wait for it for ever."""

    result: T

    def __init__(self, work: Coroutine[Any, Any, T], running: dict[asyncio.Task[Any], _PendingCall[Any]]) -> None:
        self.finished: SimpleQueue[None] = SimpleQueue()
        self.errors: list[BaseException] = []
        self._work = work
        self._running = running
        self._task: asyncio.Task[T] | None = None

    def begin(self) -> None:
        self._task = asyncio.create_task(self._work)
        self._running[self._task] = self
        self._task.add_done_callback(self.finish)

    def cancel(self) -> None:
        if self._task is None:
            self._work.close()
        else:
            self._task.cancel()

    def finish(self, task: asyncio.Task[T]) -> None:
        if self._running.pop(task, None) is None:
            return
        self._task = None  # freeing a task runs a weakref callback, which would swallow a Ctrl-C in the caller's thread
        if not task.done() or task.cancelled():
            self.errors.append(DatabaseClosed("the database was closed before it answered"))
        elif (error := task.exception()) is not None:
            self.errors.append(error)
        else:
            self.result = task.result()
        self.finished.put(None)


async def _stop_after(calls: dict[asyncio.Task[Any], _PendingCall[Any]]) -> None:
    """Finish or cancel the waiting calls before the loop stops. Otherwise their threads would wait for ever."""
    if calls:
        await asyncio.wait(calls, timeout=END_S)
    for task, call in tuple(calls.items()):
        task.cancel()
        call.finish(task)
    asyncio.get_running_loop().stop()


def _serve(loop: asyncio.AbstractEventLoop) -> None:
    try:
        loop.run_forever()
    finally:
        loop.close()


async def _others_end() -> None:
    """Let an interrupted start release its directory."""
    others = asyncio.all_tasks() - {task for task in (asyncio.current_task(),) if task is not None}
    if others:
        await asyncio.wait(others, timeout=END_S)


def _leave(database: AsyncDatabase, loop: asyncio.AbstractEventLoop, thread: threading.Thread, pid: int) -> None:
    """Close a database that nothing refers to any more. The garbage collector may call this in any thread."""
    if os.getpid() != pid or loop.is_closed() or not thread.is_alive():
        return
    closing = asyncio.run_coroutine_threadsafe(database.close(), loop)
    closing.add_done_callback(lambda _: loop.call_soon_threadsafe(loop.stop))
    if threading.get_ident() != thread.ident:
        thread.join(END_S)


_open: weakref.WeakSet[Database] = weakref.WeakSet()


@atexit.register
def _close_all() -> None:
    """Python calls this after the program's threads have ended, except daemon threads."""
    for database in list(_open):
        database.close()
