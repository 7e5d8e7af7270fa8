"""Sends the commits of all bulk writes: a batch of one shard's keys in each, and several at a time.

A commit takes the native path of gateways and nodes, whatever its size, if it has no range and returns no rows.

Invariants:
- A batch is sent again, in parts, only after a refusal that proves that it has written nothing.
- An error is raised only after all commits in flight have ended, and their outcomes were delivered.
- Each wave of commits has the whole timeout.
"""

from __future__ import annotations

import copy
from collections.abc import AsyncIterator, Callable
from functools import partial

from flotta_cluster.error_info import Effect, ErrorReason
from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_proto.flotta import txn_pb2 as pb
from flotta_proto.kvdb.gateway_pb2 import Status

from flotta._async.calls import AsyncCalls
from flotta._async.commits.cross_shard import note_layout
from flotta._async.commits.transactions import COMMIT, until_known
from flotta._async.primitives import run_all
from flotta._core.batch_plan import (
    WAVE_BATCHES_MAX,
    Batch,
    BatchLimits,
    BatchQueue,
    Keys,
    Layout,
    Outcome,
    Result,
    Resume,
    SizeOf,
    concerns_rows,
    layout_in,
)
from flotta._core.error_fields import as_partial
from flotta._core.messages import raise_unless_ok
from flotta._core.requests.attempts import Attempts
from flotta.errors import FlottaError, OutcomeUnknownError
from flotta.models import Duration

TxnOf = Callable[[Keys], pb.Txn]
"""Makes the commit of a batch. It may run in another thread, and for a key several times."""

_USUAL_LIMITS = BatchLimits()


def known_layout(calls: AsyncCalls) -> Layout:
    """The layout that the client remembers. It may be outdated."""
    return Layout(*calls.cluster.layouts.get(calls.table or DEFAULT_TABLE, ()))


class AsyncBatchWriter:
    """The writes of one bulk call to one table. `layout` is the table's, as it was last reported.

    With `bisects`, a refused batch is halved until the rows that caused the refusal are alone. Otherwise the caller
    gets it whole. It always gets a conflict whole: one read finds the changed rows faster than bisection would.
    """

    def __init__(
        self,
        calls: AsyncCalls,
        timeout_ms: Duration | None,
        *,
        limits: BatchLimits = _USUAL_LIMITS,
        bisects: bool = True,
        layout: Layout | None = None,
    ) -> None:
        self._calls = calls
        self._timeout_ms = timeout_ms
        self._limits = limits
        self._bisects = bisects
        self._has_written = False
        self._errors: list[FlottaError] = []  # of the present wave
        self.layout = layout or known_layout(calls)

    async def write(
        self, keys: Keys, txn_of: TxnOf, size_of: SizeOf = len, resume: Resume | None = None
    ) -> AsyncIterator[Outcome]:
        """Write distinct keys, and deliver an outcome for each of them, batch by batch. An error that does not concern
        the rows is raised. Keys without an outcome may then have been written.

        With `resume`, a second call with the same arguments writes no row again while the shards remember the ids, even
        after a split or a merge. For that, the batches follow `resume.layout`, and the caller gets those that no longer
        fit as MISPLACED. It stores another `Resume` for their keys before it writes them.
        """
        queue = BatchQueue(keys, size_of, self._limits, self.layout if resume is None else resume.layout)
        batches_max = WAVE_BATCHES_MAX if self.layout.table_id else 1  # its response has the layout
        while queue:
            wave = queue.take_wave(batches_max)
            batches_max = WAVE_BATCHES_MAX
            attempts = self._calls.attempts(self._timeout_ms)
            answers = await run_all([partial(self._commit, batch, txn_of, resume, attempts) for batch in wave])
            self._calls = self._calls.continued()
            ended = [answer for answer in answers if not isinstance(answer, FlottaError)]
            self._errors = [answer for answer in answers if isinstance(answer, FlottaError)]
            self._learn_layout([outcome.response for outcome, _ in ended])
            for outcome, request_id in ended:
                self._has_written |= outcome.result is Result.COMMITTED
                if outcome.result is Result.MISPLACED and resume is None:
                    queue.regroup(outcome.keys, layout_in(outcome.response) or self.layout, request_id)
                elif outcome.result is Result.REFUSED and self._may_bisect(outcome):
                    queue.bisect(outcome.keys)
                else:
                    yield outcome
            if self._errors:
                worst = max(self._errors, key=lambda error: error.effect is Effect.UNKNOWN)  # doubt must not be hidden
                raise as_partial(worst) if self._has_written else worst

    def fail(self, error: FlottaError) -> None:
        """End the write after the outcomes of the present wave. For a caller that takes an outcome for an error."""
        self._errors.append(error)

    async def _commit(
        self, batch: Batch, txn_of: TxnOf, resume: Resume | None, attempts: Attempts
    ) -> tuple[Outcome, str] | FlottaError:
        """The outcome and the request id, or an error that ends the write."""
        request = pb.CommitRequest(table=self._calls.table)
        request.txn.CopyFrom(txn_of(batch.keys))
        if request_id := batch.request_id if resume is None else resume.request_id(request.txn):
            request.ctx.request_id = request_id
        response = pb.CommitResponse()
        try:
            response = await until_known(
                self._calls, COMMIT, request, copy.copy(attempts), writes=True, keeps_id=resume is not None
            )
            raise_unless_ok(response.status)
        except FlottaError as error:
            if batch.request_id and error.reason == ErrorReason.REQUEST_ID_REUSED:
                return OutcomeUnknownError("a delayed attempt has been carried out", shard_id=error.shard_id)
            if not concerns_rows(error, len(batch.keys)):
                return error
            result = Result.MISPLACED if _is_misplaced(batch.keys, response) else Result.REFUSED
            return Outcome(result, batch.keys, response, error), request.ctx.request_id
        result = Result.COMMITTED if response.succeeded else Result.CONFLICT
        return Outcome(result, batch.keys, response), request.ctx.request_id

    def _may_bisect(self, outcome: Outcome) -> bool:
        return self._bisects and len(outcome.keys) > 1 and not outcome.response.untimely

    def _learn_layout(self, responses: list[pb.CommitResponse]) -> None:
        if layouts := list(filter(None, map(layout_in, responses))):
            self.layout = max(layouts, key=lambda layout: layout.shards)
            note_layout(self._calls.cluster, self._calls.table or DEFAULT_TABLE, *self.layout)


def _is_misplaced(keys: Keys, response: pb.CommitResponse) -> bool:
    if response.status.code != Status.INVALID_ARGUMENT or response.untimely:
        return False
    layout = layout_in(response)
    return layout is not None and not layout.is_one_shard(keys)
