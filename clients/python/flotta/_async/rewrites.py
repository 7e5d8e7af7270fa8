"""`Table.rewrite`: scans a range, and writes each page back in conditional commits.

A batch that conflicts or is refused is bisected. A single row that still fails gets a transaction, which queues for a
hot key.

Invariants:
- Progress is reported only when every row of the page is done or has failed.
- The caller's functions run one at a time, in the caller's thread.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import nullcontext
from typing import Any

from flotta_cluster.requests.range_rules import FIRST_KEY, KeyRange
from flotta_cluster.text_format import count
from flotta_proto.flotta.kv_pb2 import ScanRequest

from flotta._async.calls import AsyncCalls
from flotta._async.commits.batch_writer import AsyncBatchWriter
from flotta._async.indexes.class_checks import check_class
from flotta._async.primitives import Event
from flotta._async.ranges.bound_checks import check_written_bounds
from flotta._async.scans import AsyncPager, AsyncScan
from flotta._async.transactions.transact import transact
from flotta._async.transactions.transaction import AsyncTransaction
from flotta._core import arguments
from flotta._core.batch_plan import Result, halves
from flotta._core.error_fields import in_steps
from flotta._core.messages import PAGE_ROWS
from flotta._core.rewrite_plan import Converter, Edit, EditCommits, application_rows, key_after
from flotta._core.transactions.running_functions import outside_transaction
from flotta._interruptions import is_interruption
from flotta.errors import DuplicateError, InvalidArgumentError, RewriteError
from flotta.models import Duration, Entry
from flotta.rewrite_progress import RewriteProgress

FAILURES_KEPT = 100
FAILURES_IN_MESSAGE = 3
PAGES_PER_S = 10  # with a rate, so that the load is even


class AsyncRewrite:
    """One call of `rewrite`."""

    def __init__(
        self,
        calls: AsyncCalls,
        function: Callable[[Any], Any],
        on_error: Callable[[bytes, Exception], object] | None,
        timeout_ms: Duration | None,
    ) -> None:
        arguments.callback("function", function, "that takes the value and returns a new one")
        if on_error is not None:
            arguments.callback("on_error", on_error, "that takes a key and an exception")
        self._calls = calls
        self._raw_calls = calls.of_table(calls.table).continued()
        self._converter = Converter(function, calls.values)
        self._on_error = on_error
        self._timeout_ms = timeout_ms
        self._writer = AsyncBatchWriter(self._raw_calls, timeout_ms)
        self._changed = 0
        self._failed = 0
        self._failures: dict[bytes, Exception] = {}

    async def run(
        self,
        request: ScanRequest,
        dry_run: bool,
        rate: int | None,
        on_progress: Callable[[RewriteProgress], object] | None,
    ) -> RewriteProgress:
        if rate is not None:
            rate = arguments.rate(rate)
        if on_progress is not None:
            arguments.callback("on_progress", on_progress, "that takes a RewriteProgress")
        page_rows = min(max(1, rate // PAGES_PER_S), PAGE_ROWS) if rate else 0
        pager = AsyncPager(self._raw_calls, self._timeout_ms)
        await check_written_bounds(pager, KeyRange(request.prefix, request.start, request.end))
        scan: AsyncScan = AsyncScan(pager, request, 0, page_rows)
        progress = RewriteProgress(next_key=request.start or request.prefix or FIRST_KEY)
        page_began_s = time.monotonic()
        with nullcontext() if dry_run else in_steps():
            async for page in scan.pages():
                rows = application_rows(page)
                edits = self._convert(rows)
                if edits:
                    await check_class(self._calls, self._timeout_ms)
                if dry_run:
                    self._changed += len(edits)
                else:
                    await self._write(edits)
                next_key = key_after(page.entries[-1].key) if page.entries else progress.next_key
                progress = RewriteProgress(progress.scanned + len(rows), self._changed, self._failed, next_key)
                if on_progress is not None:
                    on_progress(progress)
                if rate and page.token:
                    await Event().wait(max(0, page_began_s + len(page.entries) / rate - time.monotonic()))
                    page_began_s = time.monotonic()
        self._raise_failures(progress)
        return progress

    def _convert(self, rows: Iterable[Entry]) -> list[Edit]:
        edits = []
        for row in rows:
            outcome = self._try_convert(row)
            if isinstance(outcome, Exception):
                self._fail(row.key, outcome)
            elif outcome is not None:
                edits.append(outcome)
        return edits

    def _try_convert(self, row: Entry) -> Edit | Exception | None:
        try:
            return self._converter.edit_of(row)
        except Exception as error:
            if is_interruption(error, error.__context__, is_cancelled=False):
                raise
            return error

    async def _write(self, edits: Sequence[Edit]) -> None:
        pending = [edits]
        while pending:
            commits = EditCommits(pending.pop())
            async for outcome in self._writer.write(commits.keys, commits.txn_of, commits.size_of):
                if outcome.result is Result.COMMITTED:
                    self._changed += len(outcome.keys)
                elif len(outcome.keys) == 1:
                    await self._write_alone(outcome.keys[0])
                else:
                    pending += await self._reread(commits.edits_of(outcome.keys))

    async def _reread(self, batch: list[Edit]) -> list[Sequence[Edit]]:
        """The batches to send after a conflict. Rows that have changed may be hot, so they go separately."""
        rows = await self._raw_calls.get_many([edit.stored.key for edit in batch], lambda: self._timeout_ms)
        current = []
        overwritten = []
        for edit, row in zip(batch, rows, strict=True):
            if row is None:  # deleted or expired
                continue
            if row.version == edit.stored.version:
                current.append(edit)
            else:
                overwritten.append(row)
        return halves(current) + halves(self._convert(overwritten))

    async def _write_alone(self, key: bytes) -> None:
        async def write(t: AsyncTransaction[bytes]) -> Edit | Exception | None:
            row = await t.get(key)
            with outside_transaction():  # the program's function knows of no transaction
                outcome = None if row is None else self._try_convert(row)
            if isinstance(outcome, Edit):
                await t.update(key, lambda _: outcome.value)
            return outcome

        try:
            result = await transact(self._raw_calls, write, self._timeout_ms, "")
        except (InvalidArgumentError, DuplicateError) as refusal:
            result = refusal
        if isinstance(result, Exception):
            self._fail(key, result)
        elif result is not None:
            self._changed += 1

    def _fail(self, key: bytes, error: Exception) -> None:
        self._failed += 1
        if self._on_error is not None:
            self._on_error(key, error)
        elif len(self._failures) < FAILURES_KEPT:
            self._failures[key] = error

    def _raise_failures(self, progress: RewriteProgress) -> None:
        if not self._failures:
            return
        keys = list(self._failures)[:FAILURES_IN_MESSAGE]
        examples = ", ".join(f"{key!r} ({type(self._failures[key]).__name__})" for key in keys)
        message = f"{progress.failed} of {count(progress.scanned, 'row')} failed, such as {examples}"
        raise RewriteError(message, progress=progress, failures=self._failures) from self._failures[keys[0]]
