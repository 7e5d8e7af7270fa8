"""The reads and writes of `AsyncDatabase`. Production and the simulated cluster of `flotta_embedded.testing` share
them.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Mapping, Sequence
from typing import Any, Final, TypeVar

from flotta_cluster.requests.omitted import OMITTED
from flotta_replica.range_arguments import checked_prefix

from flotta_embedded.database.commands.command_batches import stored_outcome
from flotta_embedded.database.commands.command_txn import checked_key, checked_table, checked_value
from flotta_embedded.database.database_core import DatabaseCore
from flotta_embedded.database.request_ids import request_id_of
from flotta_embedded.database.rounds import stored_result
from flotta_embedded.database.snapshots import Consistency, Snapshot
from flotta_embedded.database.watches import KEEP_MS, AsyncWatch, Change, HistoryReader
from flotta_embedded.errors import DatabaseClosed

TIMEOUT_MS: Final = 10_000
T = TypeVar("T")


class AsyncDatabaseCalls(ABC):
    """The reads and writes of `AsyncDatabase`. A subclass provides the `DatabaseCore`."""

    @abstractmethod
    def _open(self) -> DatabaseCore:
        """The core. `DatabaseClosed` says why there is none."""

    def _run(self, work: Callable[[DatabaseCore], Coroutine[Any, Any, T]]) -> Coroutine[Any, Any, T]:
        """Run a coroutine on the event loop of the core."""
        return work(self._open())

    async def command(self, name: str, *arguments: Any, timeout_ms: int = TIMEOUT_MS, request_id: str = "") -> Any:
        """Run a command exactly once on the leader and return its result. Later reads on this node see its writes,
        unless they are "stale".

        - `CommandError`: the command rejected the call or failed, and changed nothing.
        - `CommandUnavailable`: the leader has no such command, or the command does not accept these arguments.
        - `Unavailable`: the command could not run in time, for example because there is no leader. This call had no
          effect.
        - `OutcomeUnknown`: the command may have been applied. Retry it with the error's `request_id` within ten minutes
          of the first call, and it is applied only once.

        `request_id` can also be your own idempotency key, such as "order 17". For ten minutes after the command writes,
        it does not run again under that id, and a call with the same id but different arguments is rejected.
        """
        return await self._run(lambda core: core.client.command(name, arguments, timeout_ms, request_id))

    async def command_many(self, calls: Sequence[Sequence[Any]], *, timeout_ms: int = TIMEOUT_MS) -> list[Any]:
        """Run up to 10,000 commands, each given as a name and arguments: `[("sell", b"tea", 1), ("sell", b"milk", 2)]`.
        They run in order, each in its own transaction, and other commands may run in between. Returns each result, or
        the error that `command` would raise."""
        return await self._run(lambda core: core.client.command_many(calls, timeout_ms))

    async def outcome(self, request_id: str) -> tuple[Any] | None:
        """Return the result of an earlier command that wrote data, as a one-element tuple, or None if no result is
        stored for `request_id`. Results are kept for at least ten minutes."""
        number = request_id_of(request_id)
        async with self.read() as now:
            row = stored_outcome(now.row, number)
        return None if row is None else (stored_result(row),)

    async def put(self, key: bytes, value: bytes, *, table: str = OMITTED) -> None:
        """Store a value."""
        await self.command("db.put", checked_table(table), checked_key(key), checked_value(value))

    async def put_many(
        self,
        rows: Mapping[bytes, bytes] | Iterable[tuple[bytes, bytes]],
        *,
        table: str = OMITTED,
        timeout_ms: int = 60_000,
    ) -> None:
        """Store all rows atomically. The fastest way to import data is a few thousand rows per call."""
        pairs = rows.items() if isinstance(rows, Mapping) else rows
        given = [[checked_key(key), checked_value(value)] for key, value in pairs]
        await self.command("db.put_many", checked_table(table), given, timeout_ms=timeout_ms)

    async def put_if_absent(self, key: bytes, value: bytes, *, table: str = OMITTED) -> bool:
        """Store a value if the key does not exist. Returns whether it was stored."""
        return bool(
            await self.command("db.put_if_absent", checked_table(table), checked_key(key), checked_value(value))
        )

    async def compare_and_swap(self, key: bytes, expected: bytes | None, value: bytes, *, table: str = OMITTED) -> bool:
        """Replace the value if it equals `expected`; if `expected` is None, store it only if the key does not exist.
        Returns whether the value was written."""
        if expected is not None:
            checked_value(expected)
        return bool(
            await self.command(
                "db.compare_and_swap", checked_table(table), checked_key(key), expected, checked_value(value)
            )
        )

    async def compare_and_remove(self, key: bytes, expected: bytes, *, table: str = OMITTED) -> bool:
        """Delete a row if its value is `expected`. Returns whether it was deleted."""
        checked_value(expected)
        return bool(await self.command("db.compare_and_remove", checked_table(table), checked_key(key), expected))

    async def remove(self, key: bytes, *, table: str = OMITTED) -> bool:
        """Delete a row. Returns whether it existed."""
        return bool(await self.command("db.remove", checked_table(table), checked_key(key)))

    async def barrier(self) -> int:
        """Append an empty entry to the log and wait for it. Returns its revision; any state at or after that revision
        includes every command completed before this call."""
        return int(await self.command("db.barrier"))

    def read(
        self, consistency: Consistency = "linearizable", *, after: int = 0, timeout_ms: int = TIMEOUT_MS
    ) -> ReadContext:
        """Open a snapshot of this node's copy: `async with db.read() as now:`. `consistency` is one of:

        - "linearizable": includes every write acknowledged to any process before this call. With several nodes, this
          takes a round trip, and raises `Unavailable` without a majority.
        - "session": includes every write acknowledged to this process, and contacts no other node.
        - "stale": the local copy as it is, without contacting another node.

        With `after`, the call waits until the copy has reached that revision.
        """
        return ReadContext(self, consistency, after, timeout_ms)

    async def snapshot(self, consistency: Consistency, after: int, timeout_ms: int) -> Snapshot:
        """Like `read`, but the caller must close the snapshot."""
        return await self._run(lambda core: core.snapshot(consistency, after, timeout_ms))

    @property
    def is_caught_up(self) -> bool:
        """Whether this node's copy contains every write that was acknowledged to this process."""
        progress = self._open().applied
        return progress.serial >= progress.required

    def _can_read_now(self, consistency: Consistency) -> bool:
        """Whether `snapshot_now` has this consistency. Callable from any thread."""
        is_local = consistency == "session" or (consistency == "linearizable" and self._open().is_alone)
        return is_local and self.is_caught_up

    def snapshot_now(self) -> Snapshot:
        """This node's copy as it is. Callable from any thread."""
        return self._open().snapshot_now()

    async def keep_history(self, seconds: float = KEEP_MS / 1000) -> int:
        """Retain every change for the next `seconds`, so that a watch can start from a snapshot you take later. The
        history is still limited to the last hour, 64 MiB and 256 elections. Returns the revision after which it is
        complete. Watches call this automatically when they start."""
        return int(await self.command("db.keep_history", int(seconds * 1000)))

    def watch(
        self, prefix: bytes = OMITTED, *, table: str = OMITTED, after: int | None = None
    ) -> AsyncIterator[Change]:
        """Iterate over changes in revision order, without gaps: `async for change in db.watch(b"user:")`.

        The watch starts after revision `after`, such as a snapshot's revision or the last one that an earlier watch
        delivered. By default it starts when iteration begins. Raises `Compacted` if the history does not have that
        revision, for example because a restore has undone it. Within the limits of `keep_history`, history is retained
        while any watch is being consumed, and for over a minute afterwards.

        A timeout, a cancellation or Ctrl-C interrupts only the wait for the next change. You can keep iterating, and no
        change is lost or duplicated.
        """
        return AsyncWatch(self._history(checked_prefix(prefix), checked_table(table), after).peek)

    def _history(self, prefix: bytes, table: str, after: int | None) -> HistoryReader:
        async def keep(for_ms: int) -> int:
            return await self.keep_history(for_ms / 1000)

        return self._open().history(table, prefix, after, keep)

    @property
    def is_leader(self) -> bool:
        """Whether this node believes that it is the leader, which runs the commands. After a network failure, two nodes
        may briefly both believe so."""
        try:
            return self._open().role.is_leader
        except DatabaseClosed:
            return False

    @property
    def leader(self) -> str | None:
        """The name of the leader as known to this node, or None if it knows of no leader."""
        try:
            return self._open().role.leader_id or None
        except DatabaseClosed:
            return None

    @property
    def revision(self) -> int:
        """The revision of this node's copy. Revisions rise, with a gap after each election or restart of the leader."""
        return self._open().applied.revision


class ReadContext:
    """The context manager that opens a snapshot of the database for reading."""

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
