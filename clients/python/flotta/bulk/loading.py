"""Loads rows into a cluster batch by batch. Unless it may replace values, a load writes only keys that do not exist, so
it also keeps a row that another client writes meanwhile. It then extends the life of a row with an equal value, but
never shortens it.

The journal, if there is one, records each round of commits before it is sent. A resumed load retries that round under
the same request ids, so no row is written twice. Once the shards have forgotten the ids, it compares versions instead.
It then writes a row again if its key was deleted meanwhile.

A batch is not atomic. If the cluster refuses a row, the other rows of its batch are still written, and the journal
lists them, so that the next run sends only the refused and the corrected rows.
"""

from __future__ import annotations

import operator
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cached_property, partial
from itertools import islice
from typing import Final, TypeVar

from flotta_cluster.backoff import backoff
from flotta_cluster.hashing import table_of
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX
from flotta_proto.flotta.txn_pb2 import Compare, Txn

from flotta import errors
from flotta._core.batch_plan import BatchLimits, Keys, Layout, Outcome, Resume
from flotta._sync.commits.batch_writer import BatchWriter
from flotta._sync.outside_checks import read_cluster_id
from flotta._sync.tables import Table, calls_of_table
from flotta.bulk.batch_state import BatchState, LoadRules, Unclear, Unwritten
from flotta.bulk.fields import BadInput
from flotta.bulk.journal import Journal, UnusableJournal
from flotta.bulk.plan import LoadCheckpoint, OnConflict, Round, RowDigest, SentBatch, batches, fingerprints, sample_keys
from flotta.bulk.probes import can_set_times, read_layout
from flotta.bulk.rows import Row
from flotta.models import Entry

T = TypeVar("T")
ATTEMPT_MS: Final = 10_000
PAUSE_S: Final = 0.1
PAUSE_S_MAX: Final = 2.0
READ_KEYS_MAX: Final = 1_000
IDLE_ROUNDS_MAX: Final = 20  # in a row, that settle nothing
SAME_INPUT: Final = "use the same file and options"
_PASSING: Final = (errors.UnavailableError, errors.RateLimitedError, errors.OutcomeUnknownError)
"""Errors that may pass. Request ids make it safe to try again."""


class RefusedRow(BadInput):
    """The cluster has refused a row. The message says which later rows were loaded."""


class Loading:
    """One load of rows into a table, batch by batch."""

    def __init__(
        self,
        table: Table,
        gateways: Sequence[str],
        journal: Journal,
        timeout_ms: int,
        on_progress: Callable[[], None] = lambda: None,
        now_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000,
        *,
        on_conflict: OnConflict = OnConflict.REFUSE,
        is_same: Callable[[bytes, bytes], bool] = operator.eq,
        unit: str = "line",
        default_ttl_ms: int = 0,
    ) -> None:
        self.rows = 0
        self.resumed_at = 0
        self.unwritten = Unwritten()
        self.waits_for = ""
        self._table = table
        self._calls = calls_of_table(table)
        self._rules = LoadRules(on_conflict, is_same, default_ttl_ms)
        self._unit = unit
        self._gateways = tuple(gateways)
        self._journal = journal
        self._timeout_s = timeout_ms / 1000
        self._attempt_ms = min(ATTEMPT_MS, timeout_ms)
        self._on_progress = on_progress
        self._now_ms = now_ms
        self._layout: Layout | None = None

    def run(self, rows: Iterable[Row]) -> None:
        """Return when no row is left to write.

        RefusedRow: all earlier batches are loaded. UnusableJournal: the journal cannot be used, for example
        because the earlier load was of another file or cluster. FlottaError: there was no progress for too long, or the
        cluster refuses the load.
        """
        given = iter(rows)
        passed = RowDigest()
        if_absent = self._rules.on_conflict is OnConflict.SKIP
        reached = self._journal.read()
        cluster_id = self._retried(self._cluster_id)
        if reached is None:
            reached = LoadCheckpoint(
                gateways=self._gateways, cluster_id=cluster_id, if_absent=if_absent, rows=0, digest=passed.digest
            )
        else:
            self._check_journal(reached, cluster_id, if_absent)
            self._skip_loaded(reached, given, passed)
        if reached.round is not None:
            reached = self._resume_batch(list(islice(given, reached.round.batch.rows)), reached, passed)
        for batch in batches(given):
            passed.add(batch)
            begun = SentBatch(rows=len(batch), digest=passed.digest, began_ms=self._now_ms())
            state = BatchState(batch, self._rules, begun.began_ms, reached.settled, self.unwritten)
            reached = self._finish_batch(state, begun, reached, begun.began_ms)
        self._journal.remove()

    def _check_journal(self, earlier: LoadCheckpoint, cluster_id: str, if_absent: bool) -> None:
        start_over = self._journal.advice
        if not set(earlier.gateways) & set(self._gateways):
            before = ",".join(earlier.gateways)
            now = ",".join(self._gateways)
            advice = f"pass --gateway {now},{before} if that is the same cluster, or {start_over}"
            raise UnusableJournal(f"this load was started through {before}; {advice}")
        if earlier.if_absent != if_absent:
            how = "with" if earlier.if_absent else "without"
            raise UnusableJournal(f"this load was started {how} --if-absent; continue {how} it, or {start_over}")
        revisions = self._retried(self._revisions)
        if earlier.revisions and {*map(table_of, revisions)} != {*map(table_of, earlier.revisions)}:
            raise self._journal.of_another_table()
        is_other = cluster_id and earlier.cluster_id and cluster_id != earlier.cluster_id
        is_older = any(revisions.get(shard, revision) < revision for shard, revision in earlier.revisions.items())
        if is_other or is_older:
            raise UnusableJournal(f"this is not the cluster where the load was started; {start_over}")

    def _skip_loaded(self, earlier: LoadCheckpoint, given: Iterator[Row], passed: RowDigest) -> None:
        sample: list[bytes] = []
        for batch in batches(islice(given, earlier.rows)):
            passed.add(batch)
            sample += sample_keys(batch, self._now_ms())
        if passed.digest != earlier.digest:
            problem = f"the first {earlier.rows} rows are not those that were loaded"
            raise UnusableJournal(f"{problem}; {SAME_INPUT}, or {self._journal.advice}")
        # An application may have deleted some of the rows. If all are gone, the table was emptied to start again.
        if sample and all(entry is None for _, entry in self._entries(sample)):
            problem = f"the table has lost the {earlier.rows} rows that were loaded"
            raise UnusableJournal(f"{problem}; {self._journal.advice}")
        self.rows = self.resumed_at = passed.rows

    def _resume_batch(self, batch: Sequence[Row], earlier: LoadCheckpoint, passed: RowDigest) -> LoadCheckpoint:
        sent = earlier.round
        assert sent is not None
        passed.add(batch)
        if passed.digest != sent.batch.digest:
            problem = f"the first {earlier.rows + sent.batch.rows} rows are not those that were sent"
            raise UnusableJournal(f"{problem}; {SAME_INPUT}, or {self._journal.advice}")
        state = BatchState(batch, self._rules, sent.batch.began_ms, earlier.settled, self.unwritten)
        keys = state.resume(sent)
        if sent.replaces and self._rules.on_conflict is not OnConflict.REPLACE:  # a retry could overwrite values
            self._resolve(state, Unclear(conflicting=[], doubtful=keys), earlier)
        else:
            self._resolve(state, self._send(state, sent, is_retry=True), earlier)
        return self._finish_batch(state, sent.batch, earlier, self._now_ms())

    def _finish_batch(
        self, state: BatchState, batch: SentBatch, reached: LoadCheckpoint, now_ms: int
    ) -> LoadCheckpoint:
        """Write all pending rows, or raise RefusedRow. Returns the checkpoint after the batch."""
        idle_rounds = 0
        state.drop_expired(now_ms)
        while pending := len(state.pending):
            if idle_rounds == IDLE_ROUNDS_MAX:
                raise errors.UnavailableError(
                    f"{idle_rounds} attempts have failed: the keys or the clocks keep changing"
                )
            revisions = self._retried(self._revisions)
            sent = self._next_round(state, batch, now_ms)
            reached = replace(self._with_settled(reached, state), round=sent, revisions=revisions)
            self._journal.write(reached)
            self._resolve(state, self._send(state, sent, is_retry=False), reached)
            now_ms = self._now_ms()
            state.drop_expired(now_ms)
            idle_rounds = idle_rounds + 1 if len(state.pending) == pending else 0
        if state.refused:
            stopped = replace(self._with_settled(reached, state), round=None)
            if stopped.rows or stopped.settled:
                self._journal.write(stopped)
            else:  # the next load would count as resumed, and could not change its options
                self._journal.remove()
            raise RefusedRow(state.describe_refusal(self._unit))
        self.rows = reached.rows + batch.rows
        self._on_progress()
        return replace(reached, rows=self.rows, digest=batch.digest, settled=(), round=None)

    def _with_settled(self, reached: LoadCheckpoint, state: BatchState) -> LoadCheckpoint:
        return replace(reached, gateways=self._gateways, settled=fingerprints(state.settled_rows()))

    def _next_round(self, state: BatchState, batch: SentBatch, now_ms: int) -> Round:
        layout = self._layout or self._retried(partial(read_layout, self._calls, self._attempt_ms))
        assert self._calls.ids is not None
        return Round(
            batch=batch,
            positions=state.pending_positions(),
            versions=list(state.pending.values()),
            replaces=self._rules.on_conflict is OnConflict.REPLACE,
            commit_rows=state.commit_rows,
            request_prefix=self._calls.ids.new(),
            sent_ms=now_ms,
            sends_times=any(map(operator.attrgetter("expire_time_ms"), state.rows)) and self._can_set_times,
            table_id=layout.table_id,
            shards=layout.shards,
        )

    @cached_property
    def _can_set_times(self) -> bool:
        return self._retried(partial(can_set_times, self._calls, self._attempt_ms))

    def _send(self, state: BatchState, sent: Round, *, is_retry: bool) -> Unclear:
        """Return when each commit of the round has an outcome. Their content depends only on `sent` and the rows."""
        rows = {row.key: row for row in map(state.rows.__getitem__, sent.positions)}
        versions = dict(zip(rows, sent.versions, strict=True))

        def txn_of(keys: Keys) -> Txn:
            txn = Txn()
            add_compare = txn.compares.add
            add_step = txn.success.add
            for key in keys:
                row = rows[key]
                if (version := versions[key]) is not None:
                    add_compare(key=key, target=Compare.VERSION, version=version)
                sent.expiry_of(row).set_put(add_step(), key, row.value)
            return txn

        sizes = {key: 2 * len(key) + len(row.value) for key, row in rows.items()}
        writer = BatchWriter(self._calls, self._attempt_ms, limits=BatchLimits(rows=sent.commit_rows), bisects=False)
        resume = Resume(sent.request_prefix, Layout(sent.table_id, sent.shards))
        outcomes: dict[bytes, Outcome] = {}  # by first key
        attempts = 0

        def attempt() -> None:
            nonlocal attempts
            attempts += 1
            for outcome in writer.write(list(rows), txn_of, sizes.__getitem__, resume):
                outcomes.setdefault(outcome.keys[0], outcome)

        self._retried(attempt, progress=outcomes.__len__)
        self._layout = writer.layout if writer.layout.table_id else None
        return state.apply(outcomes.values(), is_retry=is_retry or attempts > 1)

    def _resolve(self, state: BatchState, unclear: Unclear, sent: LoadCheckpoint) -> None:
        for key, entry in self._entries(unclear.conflicting):
            state.resolve_conflict(key, entry)
        for key, entry in self._entries(unclear.doubtful):
            state.resolve_doubt(key, entry, sent)

    def _entries(self, keys: Sequence[bytes]) -> Iterator[tuple[bytes, Entry | None]]:
        head_only = self._rules.on_conflict is not OnConflict.REFUSE
        for start in range(0, len(keys), READ_KEYS_MAX):
            part = keys[start : start + READ_KEYS_MAX]
            read = partial(self._calls.get_many, part, lambda: self._attempt_ms, head_only=head_only)
            yield from zip(part, self._retried(read), strict=True)

    def _cluster_id(self) -> str:
        return read_cluster_id(self._calls.connections, self._calls.attempts(self._attempt_ms))

    def _revisions(self) -> Mapping[str, int]:
        """The current revision of each shard. A page of a scan includes them, even if its range is empty."""
        scan = self._table.scan(start=b"\xff" * KEY_BYTES_MAX, keys_only=True, limit=1, timeout_ms=self._attempt_ms)
        return dict(next(scan.pages()).revisions)

    def _retried(self, ask: Callable[[], T], progress: Callable[[], int] = lambda: 0) -> T:
        """Retry after errors that may pass, until `progress` has stayed the same for the load's timeout."""
        stuck_at: int | None = None
        deadline_s = 0.0
        retries = 0
        while True:
            try:
                answer = ask()
            except _PASSING as error:
                if progress() != stuck_at:
                    stuck_at = progress()
                    deadline_s = time.monotonic() + self._timeout_s
                    retries = 0
                pause_s = backoff(retries, PAUSE_S, PAUSE_S_MAX)
                if time.monotonic() + pause_s >= deadline_s:
                    raise
                self.waits_for = str(error)
                self._on_progress()
                time.sleep(pause_s)
                retries += 1
            else:
                self.waits_for = ""
                return answer
