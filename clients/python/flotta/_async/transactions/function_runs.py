"""One run of a `transact` function: its state, and its commit or the check of its reads.

Invariant: the writes of a run are committed at most once, and only if all of its calls have finished and none was
refused.
"""

from __future__ import annotations

import threading
from dataclasses import replace
from enum import Enum, auto
from typing import TYPE_CHECKING

from flotta_cluster.error_info import Effect
from flotta_cluster.requests.txn_checks import STEPS_MAX
from flotta_proto.flotta import txn_pb2 as pb

from flotta._async.calls import AsyncCalls
from flotta._async.commits import cross_shard
from flotta._async.commits.blind_commits import commit_blind
from flotta._async.connections import Cluster
from flotta._async.open_calls import OpenCalls
from flotta._async.primitives import Event
from flotta._async.transactions.contention import AsyncContention
from flotta._core.entry_drafts import entry_in
from flotta._core.messages import raise_unless_ok
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.retries import nothing_written
from flotta._core.requests.rpc_failures import is_late_answer
from flotta._core.transactions.kept_results import NO_RESULT, AlreadyCommitted
from flotta._core.transactions.txn_accesses import RunAccesses, step_count
from flotta._core.transactions.txn_fields import name_large_value
from flotta.errors import (
    FlottaError,
    InternalError,
    InvalidArgumentError,
    NoTableError,
    OutcomeUnknownError,
    PayloadTooLargeError,
    UnavailableError,
)
from flotta.models import Entry

if TYPE_CHECKING:
    from flotta._async.transactions.txn_jobs import AsyncTxnJobs

CONFLICTS_TO_LOCK_DEDUP = 2
_NOT_WRITTEN = "nothing was written"
_IN_DOUBT = "what the function wrote may have been committed"


class CommitState(Enum):
    """How far the commit of a transaction's run has come."""

    NOT_BEGUN = auto()
    IN_DOUBT = auto()  # it is running, was interrupted, or got no answer
    COMMITTED = auto()
    CONFLICT = auto()  # nothing was written, and the function runs again
    FAILED = auto()


_OUTCOME_TEXTS = {
    CommitState.NOT_BEGUN: _NOT_WRITTEN,
    CommitState.IN_DOUBT: _IN_DOUBT,
    CommitState.COMMITTED: "what the function wrote was committed before",
    CommitState.CONFLICT: _NOT_WRITTEN,
    CommitState.FAILED: _IN_DOUBT,
}
_EFFECTS = {CommitState.IN_DOUBT: Effect.UNKNOWN, CommitState.COMMITTED: Effect.PARTIAL}


class AsyncFunctionRun(RunAccesses):
    """One run of a `transact` function.

    The views of a transaction for each of its tables share it. All runs of a call share the arguments.
    """

    jobs: AsyncTxnJobs | None = None
    earlier_conflicts = 0
    used_contention: AsyncContention | None = None  # None: no run of the call has needed it yet

    def __init__(
        self, calls: AsyncCalls, cluster: Cluster, attempts: Attempts, request_id: str, function: object
    ) -> None:
        super().__init__()
        self.calls = calls
        self.attempts = attempts
        self.request_id = request_id  # it belongs to the table of `calls`
        self._function = function
        self.cluster = cluster
        self.kept_result = NO_RESULT if request_id else b""
        self.passed_on: Entry | None = None  # the key of the permit after the commit
        self.open_calls: OpenCalls = {}
        self.lock = threading.RLock()  # for `tables` and all below; never held during a request
        self.writers: set[AsyncCalls] = set()  # the typed handles that have put rows
        self.commit_state = CommitState.NOT_BEGUN
        self._commit_error: FlottaError | None = None  # what the commit raised, which the function may have caught

    @property
    def contention(self) -> AsyncContention:
        return self.used_contention or self._create_contention()

    def _create_contention(self) -> AsyncContention:
        with self.lock:
            if self.used_contention is None:  # another thread may have been first
                self.used_contention = AsyncContention(self.calls, self.cluster, self.attempts, self._function)
            return self.used_contention

    def may_have_to_wait(self) -> bool:
        """Whether a get has to ask `contention` first."""
        return bool(self.earlier_conflicts or self.cluster.permit_queues or self.cluster.hot_keys)

    def reads_snapshot(self) -> bool:
        """Whether the reads of this run show one instant, and so need no validation."""
        contention = self.used_contention
        return contention is not None and contention.snapshot.is_consistent and not self.has_outside_reads

    def next_run(self) -> AsyncFunctionRun:
        """After a conflict."""
        run = AsyncFunctionRun(self.calls, self.cluster, self.attempts, self.request_id, self._function)
        run.used_contention = self.contention
        run.earlier_conflicts = self.earlier_conflicts + 1
        run.was_bypassed = self.was_bypassed
        return run

    async def merge_duplicates(self, attempts: Attempts) -> None:
        """Not after a commit that was interrupted, or got no answer."""
        if self.jobs is not None and self.commit_state is not CommitState.IN_DOUBT:
            await self.jobs.merge_duplicates(attempts)

    def may_delegate_dedup(self) -> bool:
        """Whether to let the shards drop duplicate jobs. If another shard must decide, that locks the deduplication key
        exclusively, so it is a last resort."""
        has_other_home = bool(self.request_id or self.queries() or self.has_adds())
        return not has_other_home or self.earlier_conflicts >= CONFLICTS_TO_LOCK_DEDUP

    def close_for_commit(self) -> None:
        """For the function's own call of `commit`."""
        with self.lock:
            self.check_open()
            self.check_complete(own_call="commit")
            self.closed_by = "its commit"
            self.commit_state = CommitState.IN_DOUBT

    async def validate(self) -> bool:
        """Whether all that was read is still the same."""
        with self.lock:
            self.check_open()
        return await self._send(self.txns(write=False))

    def check_open(self) -> None:
        """InvalidArgumentError if the transaction has ended. It stays open while the caller holds the lock."""
        if self.closed_by:
            outcome = _OUTCOME_TEXTS[self.commit_state]
            raise InvalidArgumentError(f"a transaction was used after {self.closed_by}; {outcome}")

    def check_complete(self, *, own_call: str = "") -> None:
        """Raise InvalidArgumentError if a commit would lack a part of the function's work. A write may still follow a
        read that is running."""
        if self.closed_by:
            return
        if self.refusal:
            raise InvalidArgumentError(self.refusal)
        if not self.open_calls:
            return
        names = [call.name for call in list(self.open_calls.values()) if not call.is_cancelled_read()]
        if own_call:
            names.remove(own_call)
        if names:
            problem = f"the transaction's call of {names[0]}() was not awaited, is still running or was cancelled"
            raise InvalidArgumentError(f"{problem}, so wait for it before the commit; {_NOT_WRITTEN}")

    async def _check_reads_started(self, error: Exception) -> None:
        """After the function has raised `error`, perhaps because it took a read without `await` for a row."""
        is_misuse_reported = isinstance(error, InvalidArgumentError)
        if is_misuse_reported or not self._unstarted_reads():
            return
        await Event().wait(0)  # tasks that the function has created begin their reads
        if names := self._unstarted_reads():
            problem = f"the transaction's call of {names[0]}() was not awaited, so put `await` before it"
            raise InvalidArgumentError(f"{problem}; {_NOT_WRITTEN}") from error

    def _unstarted_reads(self) -> list[str]:
        return [call.name for call in list(self.open_calls.values()) if call.is_unstarted_read()]

    def check_time(self) -> None:
        if self.attempts.is_over():
            raise UnavailableError("nothing was done: the transaction timed out before it could commit")

    def new_attempts(self) -> Attempts:
        """For one request. Requests run concurrently, so they share only the deadline."""
        self.check_time()
        return self.attempts.__copy__()

    async def confirm_result(self) -> bool:
        """Commit, unless the function has. False: there was a conflict."""
        if self.commit_state is CommitState.NOT_BEGUN:
            return await self.commit()
        if self._commit_error is not None:
            raise self._commit_error
        if self.commit_state is CommitState.IN_DOUBT:
            raise OutcomeUnknownError(_IN_DOUBT)
        return self.commit_state is CommitState.COMMITTED

    def commit_effect(self) -> Effect:
        """The effect of the commit, as a step of a call that has failed. A function that commits by itself may go on,
        and may catch the commit's error."""
        if self._commit_error is not None:
            return self._commit_error.effect
        return _EFFECTS.get(self.commit_state, Effect.NONE)

    async def confirm_error(self, error: Exception) -> bool:
        """Whether the function raised `error` on current data, and not on stale rows or rows of different moments. If
        that cannot be checked, the failure of the check is raised."""
        if self.commit_state is not CommitState.NOT_BEGUN:
            return self.commit_state is not CommitState.CONFLICT
        await self._check_reads_started(error)
        try:
            txns = {} if self.reads_snapshot() else self.txns(write=False)
            return not (txns or self.request_id) or await self._check_reads(txns, error)
        except FlottaError as failure:
            failure.add_note(f"{_NOT_WRITTEN}; the function raised {type(error).__name__}, perhaps on outdated rows")
            raise failure from error

    async def _check_reads(self, txns: dict[str, pb.Txn], error: Exception) -> bool:
        attempts = self.new_attempts()
        with nothing_written():
            try:
                response = await self._exchange(txns, attempts)
            except UnavailableError as unreached:
                has_ranges = self.scanned or self.queries()
                if step_count(txns) > 1 or has_ranges or self.request_id:
                    raise
                if is_late_answer(unreached):
                    raise  # a gateway that waits for a shard or a mirror's source fails at about the same moment
                # No gateway is left to ask, and a single get shows one moment.
                unknown = "it is unknown whether other clients changed what the function read"
                error.add_note(f"{_NOT_WRITTEN}; {unknown}: {unreached}")
                return True
            raise_unless_ok(response.status)
        return response.succeeded

    async def commit(self) -> bool:
        """Write everything if all that was read is still the same. Returns whether it was."""
        txns: dict[str, pb.Txn] = {}
        try:
            if not (self.reads_snapshot() and self.only_reads()):
                txns = self.txns(write=True)
            if self.jobs is not None:
                txns = self.jobs.begin_commit(txns)
            self.commit_state = CommitState.IN_DOUBT  # stays if the commit is interrupted
            try:
                if txns and self._is_blind():
                    succeeded = await commit_blind(self.calls, self.cluster, txns, self.tables, self.new_attempts())
                else:
                    succeeded = await self._send(txns, self.kept_result)
            except PayloadTooLargeError:
                if self.jobs is None or not self.jobs.shorten_markers(txns):
                    raise
                succeeded = await self._send(txns, self.kept_result)
            self.commit_state = CommitState.COMMITTED if succeeded else CommitState.CONFLICT
        except FlottaError as error:
            if isinstance(error, NoTableError) and self.jobs and self.jobs.forget_tables():
                self.commit_state = CommitState.CONFLICT
                return False
            name_large_value(error, txns)
            self._commit_error = error
            self.commit_state = CommitState.IN_DOUBT if isinstance(error, OutcomeUnknownError) else CommitState.FAILED
            raise
        finally:
            if self.jobs is not None:
                is_in_doubt = self.commit_state is CommitState.IN_DOUBT or isinstance(self._commit_error, InternalError)
                self.jobs.note_outcome(is_committed=self.commit_state is CommitState.COMMITTED, is_in_doubt=is_in_doubt)
        return succeeded

    def _is_blind(self) -> bool:
        """Whether the commit is only its puts and deletes, without any condition, permit or reservation."""
        if self.request_id or self.used_contention is not None:
            return False
        for table in self.tables.values():
            if table.read or table.ranges or table.queries or table.guards or table.absent or table.adds:
                return False
        return self.jobs is None or self.jobs.are_plain()

    def txns(self, *, write: bool) -> dict[str, pb.Txn]:
        with self.lock:
            return super().txns(write=write)

    async def _send(self, txns: dict[str, pb.Txn], kept_result: bytes = b"") -> bool:
        if not txns and not kept_result:
            return True
        writes = any(txn.success for txn in txns.values())
        contention = self.used_contention
        place = None if contention is None else contention.hot_key
        put: pb.PutStep | None = None  # of the key that is passed on
        if writes and place is not None and step_count(txns) < STEPS_MAX:
            step = self.written_in(place).get(place[1])
            if step is not None and step.HasField("put"):
                put = step.put
                txns[place[0]].success.add(get=pb.GetStep(key=put.key, keys_only=True))
        if writes:
            sent = txns if self.jobs is None else self.jobs.with_delegated(dict(txns))
            response = await self._send_once(sent, kept_result)
        elif kept_result:
            response = await self._send_once(txns, kept_result)
        else:
            with nothing_written():
                response = await self._send_once(txns, kept_result)
        if writes and contention is not None:
            contention.reservation.note_commit(txns)
        results = response.results if isinstance(response, pb.CommitResponse) else ()
        if put is not None and response.succeeded and results and results[-1].rows:
            self.passed_on = replace(entry_in(results[-1].rows[0], None), value=put.value)
        return response.succeeded

    async def _send_once(
        self, txns: dict[str, pb.Txn], kept_result: bytes
    ) -> pb.CommitResponse | pb.CrossShardResponse:
        response = await self._exchange(txns, self.new_attempts(), kept_result)
        raise_unless_ok(response.status, next(iter(txns), ""))
        return response

    async def _exchange(
        self, txns: dict[str, pb.Txn], attempts: Attempts, kept_result: bytes = b""
    ) -> pb.CommitResponse | pb.CrossShardResponse:
        ticket = 0
        if self.used_contention is not None:
            reservation = self.used_contention.reservation
            if reservation.ticket and self.commit_state is CommitState.IN_DOUBT:  # this is the commit
                await reservation.release_if_outdated(self)
            ticket = reservation.ticket  # a check across shards locks too, and must not wait for its own ticket
            txns = reservation.with_hot_key_first(txns)
        options = cross_shard.NO_OPTIONS
        if ticket or self.request_id or self.scanned:
            options = pb.CrossShardRequest(
                scanned=self.listed_rows(), ticket=ticket, idempotency_key=self.request_id, answer=kept_result
            )
        queries = self.queries_by_table() if txns else {}
        response = await cross_shard.answer_to(self.calls, txns, attempts, options, queries)
        if response.answer:
            earlier = AlreadyCommitted("a transaction with this request_id has already committed")
            earlier.kept_result = response.answer
            raise earlier
        return response
