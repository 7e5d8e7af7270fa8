"""The reads and writes of `AsyncDatabase`. Production and the simulated cluster of `flotta_embedded.testing` share
them.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Mapping, Sequence
from typing import Any, Final, TypeVar

from flotta_embedded.database.command_batches import stored_outcome
from flotta_embedded.database.command_txn import checked_key, checked_value
from flotta_embedded.database.database_core import DatabaseCore
from flotta_embedded.database.request_ids import request_id_of
from flotta_embedded.database.rounds import stored_result
from flotta_embedded.database.snapshots import Consistency, Snapshot
from flotta_embedded.database.watches import KEEP_MS, AsyncWatch, Change, Peek
from flotta_embedded.errors import DatabaseClosed

TIMEOUT_MS: Final = 10_000
T = TypeVar("T")


class AsyncDatabaseCalls(ABC):
    """A subclass provides the `DatabaseCore`."""

    @abstractmethod
    def _open(self) -> DatabaseCore:
        """The core. `DatabaseClosed` says why there is none."""

    def _run(self, work: Callable[[DatabaseCore], Coroutine[Any, Any, T]]) -> Coroutine[Any, Any, T]:
        """Run a coroutine on the event loop of the core."""
        return work(self._open())

    async def command(self, name: str, *arguments: Any, timeout_ms: int = TIMEOUT_MS, request_id: str = "") -> Any:
        """Have a command done once, by whatever node leads, and return its result. Later reads here show everything
        that it wrote, unless they are "stale".

        - `CommandError`: the command refused or failed, and changed nothing.
        - `CommandUnavailable`: the leader has no such command, or the command does not take these arguments.
        - `Unavailable`: the command could not be done in time, for example because no node leads. This call did
          nothing.
        - `OutcomeUnknown`: the command may have been done. Call it again with the error's `request_id` within ten
          minutes of the first call, and it is done once.

        `request_id` can also be a name of your own, such as "order 17". For ten minutes after the command has written,
        it is not done again under this name, and a call with the same name and other arguments is refused.
        """
        return await self._run(lambda core: core.client.command(name, arguments, timeout_ms, request_id))

    async def command_many(self, calls: Sequence[Sequence[Any]], *, timeout_ms: int = TIMEOUT_MS) -> list[Any]:
        """Run up to 10,000 commands, each given as name and arguments: `[("sell", b"tea", 1), ("sell", b"milk", 2)]`.
        They run in this order, each in its own transaction, and other commands may run in between. Returns each result,
        or the error that `command` would raise."""
        return await self._run(lambda core: core.client.command_many(calls, timeout_ms))

    async def outcome(self, request_id: str) -> tuple[Any] | None:
        """The result of an earlier command that has written, in a tuple of one. It is kept for at least ten minutes.
        None if there is none with this `request_id`."""
        number = request_id_of(request_id)
        async with self.read("linearizable") as now:
            row = stored_outcome(now.row, number)
        return None if row is None else (stored_result(row),)

    async def put(self, key: bytes, value: bytes, *, table: str = "") -> None:
        """Store a value."""
        await self.command("db.put", table, checked_key(key), checked_value(value))

    async def put_many(
        self, rows: Mapping[bytes, bytes] | Iterable[tuple[bytes, bytes]], *, table: str = "", timeout_ms: int = 60_000
    ) -> None:
        """Store all rows, or none. Some thousand rows at a time are the fastest way to import many."""
        pairs = rows.items() if isinstance(rows, Mapping) else rows
        given = [[checked_key(key), checked_value(value)] for key, value in pairs]
        await self.command("db.put_many", table, given, timeout_ms=timeout_ms)

    async def put_if_absent(self, key: bytes, value: bytes, *, table: str = "") -> bool:
        """Store a value if the key has none. Returns whether it was stored."""
        return bool(await self.command("db.put_if_absent", table, checked_key(key), checked_value(value)))

    async def compare_and_swap(self, key: bytes, expected: bytes | None, value: bytes, *, table: str = "") -> bool:
        """Replace the value if it is `expected`, or store it if `expected` is None and there is none. Returns whether
        that happened."""
        return bool(await self.command("db.compare_and_swap", table, checked_key(key), expected, checked_value(value)))

    async def compare_and_remove(self, key: bytes, expected: bytes, *, table: str = "") -> bool:
        """Delete a row if its value is `expected`. Returns whether that happened."""
        return bool(await self.command("db.compare_and_remove", table, checked_key(key), expected))

    async def remove(self, key: bytes, *, table: str = "") -> bool:
        """Delete a row. Returns whether it existed."""
        return bool(await self.command("db.remove", table, checked_key(key)))

    async def barrier(self) -> int:
        """Write an empty entry to the log and wait for it. Returns its revision: a state that has it also has every
        command that was done before this call."""
        return int(await self.command("db.barrier"))

    def read(
        self, consistency: Consistency = "session", *, after: int = 0, timeout_ms: int = TIMEOUT_MS
    ) -> ReadContext:
        """Read the state as it is at this moment, from this node's copy: `async with db.read() as now:`.

        - "session": contains every write that was acknowledged to this process.
        - "linearizable": contains every write that was acknowledged to anybody before this call.
        - "stale": the copy as it is, without asking another node.

        `after`: wait until the copy has at least this revision.
        """
        return ReadContext(self, consistency, after, timeout_ms)

    async def snapshot(self, consistency: Consistency, after: int, timeout_ms: int) -> Snapshot:
        """Like `read`, but the caller must close the snapshot."""
        return await self._run(lambda core: core.snapshot(consistency, after, timeout_ms))

    @property
    def is_caught_up(self) -> bool:
        """Whether this node's copy contains every write that was acknowledged to this process."""
        progress = self._open().applied
        return progress.revision >= progress.required

    def snapshot_now(self) -> Snapshot:
        """This node's copy as it is. Callable from any thread."""
        return self._open().snapshot_now()

    async def keep_history(self, seconds: float = KEEP_MS / 1000) -> int:
        """Keep every change for the next `seconds`, so that a watch can begin after a snapshot that you take later.
        Changes that are older than an hour, or come before the last 64 MiB, are deleted all the same. Returns the
        revision after which the history is complete. A watch calls this itself when it begins."""
        return int(await self.command("db.keep_history", int(seconds * 1000)))

    def watch(self, prefix: bytes = b"", *, table: str = "", after: int | None = None) -> AsyncIterator[Change]:
        """Follow the changes, revision by revision and without a gap: `async for change in db.watch(b"user:")`.

        `after` is the revision after which the watch begins, for example that of a snapshot, or the last one of an
        earlier watch. By default it begins with the loop. `Compacted` is raised if the history begins later. Within
        the limits of `keep_history`, the history is kept while anybody takes the changes of a watch, and for more than
        a minute afterwards.

        A timeout, a cancellation or Ctrl-C ends only the wait for the next change. The watch then continues, and loses
        and repeats nothing.
        """
        return AsyncWatch(self._watch(prefix, table, after))

    def _watch(self, prefix: bytes, table: str, after: int | None) -> Peek:
        async def keep(for_ms: int) -> int:
            return await self.keep_history(for_ms / 1000)

        return self._open().history(table, prefix, after, keep).peek

    @property
    def is_leader(self) -> bool:
        """Whether this node leads, as far as it knows, and so runs the commands. After a network failure two nodes may
        believe this for a moment."""
        try:
            return self._open().role.is_leader
        except DatabaseClosed:
            return False

    @property
    def leader(self) -> str | None:
        """The name of the leading node, as far as this one knows; None if it knows none."""
        try:
            return self._open().role.leader_id or None
        except DatabaseClosed:
            return None

    @property
    def revision(self) -> int:
        """The revision of this node's copy."""
        return self._open().applied.revision


class ReadContext:
    def __init__(self, database: AsyncDatabaseCalls, consistency: Consistency, after: int, timeout_ms: int) -> None:
        self._database = database
        self._asked = (consistency, after, timeout_ms)
        self._snapshot: Snapshot | None = None

    async def __aenter__(self) -> Snapshot:
        self._snapshot = await self._database.snapshot(*self._asked)
        return self._snapshot

    async def __aexit__(self, *_: object) -> None:
        if self._snapshot is not None:
            self._snapshot.close()
