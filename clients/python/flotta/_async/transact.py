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
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, nullcontext
from typing import TypeVar

from flotta_cluster.ranges import bounds_of
from flotta_cluster.row_digest import digest_of_rows
from flotta_cluster.txn_checks import STEPS_MAX
from flotta_proto.flotta import txn_pb2 as pb

from flotta import arguments
from flotta._async import transactions
from flotta._async.calls import AsyncCalls
from flotta._async.primitives import cancellations, returned_by
from flotta._async.scans import AsyncPager, AsyncScan
from flotta.attempts import Attempts
from flotta.errors import (
    FlottaError,
    InternalError,
    InvalidArgumentError,
    OutcomeUnknownError,
    RateLimitedError,
    UnavailableError,
)
from flotta.interruptions import is_interruption
from flotta.messages import get_request, raise_unless_ok, scan_request, sizes
from flotta.models import Consistency, Data, Duration, Entry

R = TypeVar("R")
CONFLICTS_AT_ONCE = 3  # conflicts after which a function runs again without a pause
_NOT_WRITTEN = "nothing was written"
_IN_DOUBT = "what the function wrote may have been committed"
_CLUSTER_FAILURES = (UnavailableError, OutcomeUnknownError, RateLimitedError, InternalError)


class AsyncTransaction:
    """Reads and writes of a function that `transact` runs. Writes are kept back until the function has returned."""

    def __init__(self, calls: AsyncCalls, attempts: Attempts) -> None:
        self._calls = calls
        self._attempts = attempts
        self._lock = threading.RLock()  # for all below; never held during a request
        self._read: dict[bytes, Entry | None] = {}
        self._ranges: list[pb.Compare] = []
        self._written: dict[bytes, pb.Step] = {}
        self._closed_by = ""  # once this is set, the reads and writes above no longer change
        self._committed: bool | FlottaError | None = None  # None: no commit has begun; False: there was a conflict

    async def get(self, key: Data) -> Entry | None:
        """The entry under `key`, or None. An entry that this transaction has written has version 0."""
        name = arguments.data("key", key)
        with self._open():
            if name in self._written:
                return _entry_of(self._written[name])
            if name in self._read:
                return self._read[name]
        with _nothing_written():
            entry = await self._calls.get(get_request(name), self._new_attempts().left_s() * 1000)
        with self._open():
            return self._read.setdefault(name, entry)  # concurrent reads of a key all return the first answer

    async def scan(
        self, prefix: Data = b"", *, start: Data = b"", end: Data = b"", limit: int = 0, reverse: bool = False
    ) -> list[Entry]:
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
        with _nothing_written():
            pages = AsyncScan(pager, request, rows_max, 0).pages()
            stored = [entry async for page in pages for entry in page.entries]
        if rows_max and len(stored) == rows_max:
            low, high = (stored[-1].key, high) if reverse else (low, stored[-1].key + b"\x00")
        digest = digest_of_rows(sorted((entry.key, entry.version) for entry in stored))
        with self._open():
            self._ranges.append(pb.Compare(key=low, range_end=high, target=pb.Compare.ROWS, value=digest))
        merged: dict[bytes, Entry | None] = {entry.key: entry for entry in stored}
        merged.update((key, _entry_of(step)) for key, step in written.items() if _is_within(key, low, high))
        ordered = [entry for key in sorted(merged, reverse=reverse) if (entry := merged[key]) is not None]
        return ordered[:limit] if limit else ordered

    def put(self, key: Data, value: Data, *, ttl_ms: Duration = 0) -> None:
        """Store `value` under `key` when the transaction commits."""
        name, ttl = arguments.data("key", key), arguments.ttl_ms(ttl_ms)
        step = pb.Step(put=pb.PutStep(key=name, value=arguments.value(value), ttl_ms=ttl))
        with self._open():
            self._written[name] = step

    def delete(self, key: Data) -> None:
        """Delete `key` when the transaction commits."""
        name = arguments.data("key", key)
        with self._open():
            self._written[name] = pb.Step(delete=pb.DeleteStep(key=name))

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

    async def _run(self, function: Callable[[AsyncTransaction], Awaitable[R]]) -> R:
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
            return await self._check_reads(error)
        except FlottaError as failure:
            failure.add_note(f"{_NOT_WRITTEN}; the function raised {type(error).__name__}, perhaps on outdated rows")
            raise failure from error

    async def _check_reads(self, error: Exception) -> bool:
        txn = self._txn(write=False)
        if not txn.compares:
            return True
        attempts = self._new_attempts()
        with _nothing_written():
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
        with nullcontext() if txn.success else _nothing_written():
            return (await transactions.commit(self._calls, txn, self._new_attempts())).succeeded


@contextmanager
def _nothing_written() -> Iterator[None]:
    """For reads: a read without an answer leaves no doubt about writes."""
    try:
        yield
    except OutcomeUnknownError as error:
        raise UnavailableError(f"nothing was done: {error}", shard_id=error.shard_id) from error


def _is_within(key: bytes, low: bytes, high: bytes) -> bool:
    return low <= key and (not high or key < high)


def _entry_of(step: pb.Step) -> Entry | None:
    if not step.HasField("put"):
        return None
    return Entry(step.put.key, step.put.value, 0, 0, 0, 0)


async def transact(
    calls: AsyncCalls, function: Callable[[AsyncTransaction], Awaitable[R]], timeout_ms: Duration | None
) -> R:
    """The result of the run that was committed."""
    arguments.function(function)
    attempts = calls.attempts(timeout_ms)
    handled = sys.exception()
    conflicts = 0
    while True:
        transaction, cancellations_before = AsyncTransaction(calls, attempts), cancellations()
        try:
            result = await transaction._run(function)
        except _CLUSTER_FAILURES:
            raise
        except Exception as error:
            is_cancelled = cancellations() > cancellations_before
            if is_interruption(error, handled, is_cancelled=is_cancelled) or await transaction._confirm_error(error):
                raise
        else:
            if await transaction._confirm_result():
                return result
        conflicts += 1
        if conflicts > CONFLICTS_AT_ONCE and not await calls.cluster.rest(attempts):
            raise UnavailableError(f"nothing was done: others changed what was read, {conflicts} times in a row")
