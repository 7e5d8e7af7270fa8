"""`transact`: optimistic concurrency control for a function of the program.

The function's writes are buffered, and committed together with a comparison of everything that it has read.

Invariants:
- Every value that a read returns is compared at the commit. So the result is as if the function had run alone at that
  moment, however many tasks or threads it uses. The same comparison precedes an error that the data may have caused.
- The writes of one run are committed at most once.
"""

from __future__ import annotations

import copy
import sys
import threading
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from typing import Any, Generic, TypeVar

from flotta_cluster.ranges import bounds_of
from flotta_cluster.requests.row_digest import digest_of_rows
from flotta_cluster.requests.txn_checks import STEPS_MAX
from flotta_proto.flotta import txn_pb2 as pb

from flotta._async import transactions
from flotta._async.calls import AsyncCalls
from flotta._async.primitives import cancellations, returned_by
from flotta._async.scans import AsyncPager, AsyncScan
from flotta._async.turns import AsyncTurn
from flotta._core import arguments
from flotta._core.attempts import Attempts
from flotta._core.interruptions import is_interruption
from flotta._core.messages import entry_in, get_request, raise_unless_ok, scan_request, sizes
from flotta._core.retries import nothing_written
from flotta.errors import (
    FlottaError,
    InternalError,
    InvalidArgumentError,
    OutcomeUnknownError,
    RateLimitedError,
    UnavailableError,
)
from flotta.models import Consistency, Data, Duration, Entry, Get, V

R = TypeVar("R")
CONFLICTS_AT_ONCE = 3  # conflicts after which a function runs again without a pause
_NOT_WRITTEN = "nothing was written"
_IN_DOUBT = "what the function wrote may have been committed"
_CLUSTER_FAILURES = (UnavailableError, OutcomeUnknownError, RateLimitedError, InternalError)


class AsyncTransaction(Generic[V]):
    """Reads and writes of a function that `transact` runs. Writes are kept back until the function has returned."""

    def __init__(self, calls: AsyncCalls, attempts: Attempts, turn: AsyncTurn) -> None:
        self._calls = calls.of_table(calls.table)  # reads stay bytes, so that a change to a value changes no later read
        self._encode, self._values = calls.encode, calls.values
        self._turn = turn
        self._passed_on: Entry | None = None  # the key of the turn after the commit
        self._attempts = attempts
        self._lock = threading.RLock()  # for all below; never held during a request
        self._read: dict[bytes, Entry | None] = {}
        self._ranges: list[pb.Compare] = []
        self._written: dict[bytes, pb.Step] = {}
        self._closed_by = ""  # once this is set, the reads and writes above no longer change
        self._committed: bool | FlottaError | None = None  # None: no commit has begun; False: there was a conflict

    async def get(self, key: Data) -> Entry[V] | None:
        """The entry under `key`, or None. An entry that this transaction has written has version 0."""
        return (await self._get_all([arguments.data("key", key)]))[0]

    async def get_many(self, keys: Iterable[Data]) -> list[Entry[V] | None]:
        """The entry or None for each key, in their order."""
        return await self._get_all(arguments.keys(keys))

    async def _get_all(self, keys: list[bytes]) -> list[Entry[V] | None]:
        for key in keys if self._calls.cluster.queues else ():
            if key not in self._read:
                await self._take_turn(key)
        with self._open():
            found = {key: _entry_of(self._written[key]) for key in keys if key in self._written}
            missing = [key for key in dict.fromkeys(keys) if key not in found and key not in self._read]
        with nothing_written():
            if len(missing) == 1:
                entries = [await self._calls.get(get_request(missing[0]), self._left_ms())]
            else:
                entries = await self._calls.each([Get(key) for key in missing], self._left_ms)
        with self._open():
            for key, entry in zip(missing, entries, strict=True):
                self._read.setdefault(key, entry)  # concurrent reads of a key all return the first answer
            stored = [found[key] if key in found else self._read[key] for key in keys]
        return [None if entry is None else self._decoded(entry) for entry in stored]

    async def _take_turn(self, key: bytes) -> None:
        """Wait if transactions of this process queue at the key, and take over what the last one has committed."""
        turn, place = self._turn, (self._calls.table, key)
        await turn.take(place, self._attempts.deadline_s, only_if_queued=True)
        if turn.place == place:
            entry, turn.queue.entry = turn.queue.entry, None
            if entry is not None:
                with self._open():
                    self._read.setdefault(key, entry)

    def _contended(self, before: dict[bytes, Entry | None]) -> list[bytes]:
        """Keys that this run has read and written, and that probably caused its conflict. With several reads, that
        shows only by comparison with those of the run `before`."""
        keys = [key for key in self._read if key in self._written]
        return [key for key in keys if len(self._read) == 1 or before.get(key, self._read[key]) != self._read[key]]

    def _decoded(self, entry: Entry) -> Entry[Any]:
        return entry if self._values is None else replace(entry, value=self._values.decode(entry.key, entry.value))

    def _left_ms(self) -> float:
        return self._new_attempts().left_s() * 1000

    async def scan(
        self, prefix: Data = b"", *, start: Data = b"", end: Data = b"", limit: int = 0, reverse: bool = False
    ) -> list[Entry[V]]:
        """The entries whose keys begin with `prefix` and lie in [start, end), in key order. The writes that this
        transaction made before the call are included."""
        limit, _ = sizes(limit, 0)
        request = scan_request(prefix, start, end, reverse=reverse, consistency=Consistency.STRONG)
        low, high = bounds_of(request.prefix, request.start, request.end)
        with self._open():
            written = {key: step for key, step in self._written.items() if _is_within(key, low, high)}
        if high and low >= high:
            return []
        pager = AsyncPager(self._calls, attempts=self._new_attempts())
        rows_max = limit + len(written) if limit else 0  # rows that this transaction has deleted do not count
        with nothing_written():
            pages = AsyncScan[bytes](pager, request, rows_max, 0).pages()
            stored = [entry async for page in pages for entry in page.entries]
        if rows_max and len(stored) == rows_max:
            low, high = (stored[-1].key, high) if reverse else (low, stored[-1].key + b"\x00")
        digest = digest_of_rows(sorted((entry.key, entry.version) for entry in stored))
        with self._open():
            self._ranges.append(pb.Compare(key=low, range_end=high, target=pb.Compare.ROWS, value=digest))
        merged: dict[bytes, Entry | None] = {entry.key: entry for entry in stored}
        merged.update((key, _entry_of(step)) for key, step in written.items() if _is_within(key, low, high))
        ordered = [entry for key in sorted(merged, reverse=reverse) if (entry := merged[key]) is not None]
        return [self._decoded(entry) for entry in (ordered[:limit] if limit else ordered)]

    def put(self, key: Data, value: V | Data, *, ttl_ms: Duration = 0) -> None:
        """Store `value` under `key` when the transaction commits."""
        name, ttl = arguments.data("key", key), arguments.ttl_ms(ttl_ms)
        self._write(name, pb.Step(put=pb.PutStep(key=name, value=self._encode(name, value), ttl_ms=ttl)))

    def delete(self, key: Data) -> None:
        """Delete `key` when the transaction commits."""
        name = arguments.data("key", key)
        self._write(name, pb.Step(delete=pb.DeleteStep(key=name)))

    def _write(self, key: bytes, step: pb.Step) -> None:
        with self._open():
            self._written[key] = step

    async def commit(self, *, write: bool = True) -> bool:
        """Commit now, and end the transaction. Functions need not call this: `transact` commits when they return.

        False: something that was read has changed, nothing is written, and the function will run again. With
        `write=False` the reads are only checked, and the transaction stays open.
        """
        with self._open():
            if write:
                self._closed_by, self._committed = "its commit", OutcomeUnknownError(_IN_DOUBT)
        return await self._commit() if write else await self._send(self._txn(write=False))

    @contextmanager
    def _open(self) -> Iterator[None]:
        """Keeps the transaction open during the block. InvalidArgumentError if it has ended."""
        with self._lock:
            if self._closed_by:
                outcome = "what the function wrote was committed before" if self._committed is True else _NOT_WRITTEN
                if isinstance(self._committed, FlottaError):
                    outcome = _IN_DOUBT
                raise InvalidArgumentError(f"a transaction was used after {self._closed_by}; {outcome}")
            yield

    def _new_attempts(self) -> Attempts:
        """For one request. Requests run concurrently, so they share only the deadline."""
        if self._attempts.is_over():
            raise UnavailableError("nothing was done: the time was up before the transaction could commit")
        return copy.copy(self._attempts)

    async def _run(self, function: Callable[[AsyncTransaction[Any]], Awaitable[R]]) -> R:
        """The result of the function. Reads that are still in flight afterwards raise an error."""
        try:
            return arguments.finished(await returned_by(function, self), self)
        finally:
            with self._lock:
                self._closed_by = self._closed_by or "its function had returned"

    async def _confirm_result(self) -> bool:
        """Commit, unless the function has. False: there was a conflict."""
        if self._committed is None:
            return await self._commit()
        if isinstance(self._committed, FlottaError):
            raise self._committed
        return self._committed

    async def _confirm_error(self, error: Exception) -> bool:
        """Whether the function raised `error` on current data, and not on stale rows or rows of different moments. If
        that cannot be checked, the failure of the check is raised."""
        if self._committed is not None:
            return self._committed is not False
        try:
            txn = self._txn(write=False)
            return not txn.compares or await self._check_reads(txn, error)
        except FlottaError as failure:
            failure.add_note(f"{_NOT_WRITTEN}; the function raised {type(error).__name__}, perhaps on outdated rows")
            raise failure from error

    async def _check_reads(self, txn: pb.Txn, error: Exception) -> bool:
        attempts = self._new_attempts()
        with nothing_written():
            try:
                response = await transactions.answer_to(self._calls, txn, attempts)
            except UnavailableError as unreached:
                if self._ranges or len(self._read) > 1:
                    raise
                # No gateway is left to ask, and a single get shows one moment.
                unknown = "whether others changed what the function had read is unknown"
                error.add_note(f"{_NOT_WRITTEN}; {unknown}: {unreached}")
                return True
            raise_unless_ok(response.status)
        return response.succeeded

    async def _commit(self) -> bool:
        """Write everything if all that was read is still the same. Returns whether it was."""
        try:
            txn = self._txn(write=True)
            self._committed = OutcomeUnknownError(_IN_DOUBT)  # stays if the commit is interrupted
            self._committed = succeeded = await self._send(txn)
        except FlottaError as error:
            self._committed = error
            raise
        return succeeded

    def _txn(self, *, write: bool) -> pb.Txn:
        with self._lock:
            compares = [
                pb.Compare(key=key, target=pb.Compare.VERSION, version=entry.version if entry is not None else 0)
                for key, entry in self._read.items()
            ]
            txn = pb.Txn(compares=[*compares, *self._ranges], success=self._written.values() if write else ())
        count = len(txn.compares) + len(txn.success)
        if count > STEPS_MAX:
            raise InvalidArgumentError(
                f"the function reads and writes {count} keys and ranges; the limit is {STEPS_MAX}"
            )
        return txn

    async def _send(self, txn: pb.Txn) -> bool:
        if not txn.compares and not txn.success:
            return True
        step = self._written.get(self._turn.place[1]) if self._turn.place is not None and txn.success else None
        passes_on = step is not None and step.HasField("put") and len(txn.compares) + len(txn.success) < STEPS_MAX
        if step is not None and passes_on:
            txn.success.add(get=pb.GetStep(key=step.put.key, keys_only=True))
        with nullcontext() if txn.success else nothing_written():
            response = await transactions.commit(self._calls, txn, self._new_attempts())
        if step is not None and passes_on and response.succeeded and response.results[-1].rows:
            self._passed_on = replace(entry_in(response.results[-1].rows[0], None), value=step.put.value)
        return response.succeeded


def _is_within(key: bytes, low: bytes, high: bytes) -> bool:
    return low <= key and (not high or key < high)


def _entry_of(step: pb.Step) -> Entry | None:
    return Entry(step.put.key, step.put.value, 0, 0, 0, 0) if step.HasField("put") else None


async def transact(
    calls: AsyncCalls, function: Callable[[AsyncTransaction[Any]], Awaitable[R]], timeout_ms: Duration | None
) -> R:
    """The result of the run that was committed."""
    arguments.function(function)
    attempts = calls.attempts(timeout_ms)
    handled, turn = sys.exception(), AsyncTurn(calls.cluster.queues, function)
    conflicts, transaction = 0, AsyncTransaction[Any](calls, attempts, turn)
    try:
        while True:
            before, cancellations_before = transaction._read, cancellations()
            transaction = AsyncTransaction(calls, attempts, turn) if conflicts else transaction
            try:
                result = await transaction._run(function)
            except _CLUSTER_FAILURES:
                raise
            except Exception as error:
                must_stop = is_interruption(error, handled, is_cancelled=cancellations() > cancellations_before)
                if must_stop or await transaction._confirm_error(error):
                    raise
            else:
                if await transaction._confirm_result():
                    return result
            conflicts += 1
            if conflicts > CONFLICTS_AT_ONCE and not await calls.cluster.rest(attempts):
                raise UnavailableError(f"nothing was done: others changed what was read, {conflicts} times in a row")
            for key in transaction._contended(before)[:1]:
                await turn.take((calls.table, key), attempts.deadline_s, only_if_queued=False)
    finally:
        turn.leave(transaction._passed_on, transaction._written)
