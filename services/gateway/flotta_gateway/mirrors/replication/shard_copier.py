"""Copies one shard of the source, and follows it.

While the steps of one answer land, the next answer is fetched, except after the last page. The mirror's shard takes a
step only if it is exactly where the step begins, or if the step begins a later copy. So nothing is lost if this gateway
fails, or if two gateways follow the same shard: the later one asks the shard for its progress.

If the source's shard splits, this one follows it up to the split, and waits there until the mirror splits too
(`source_splits.py`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, NamedTuple

from flotta_cluster.change_rate import ChangeRate
from flotta_cluster.errors import KvCode, ServiceError
from flotta_cluster.retry import pause_ms
from flotta_proto.flotta.mirror_pb2 import Progress, Step, Witness
from flotta_proto.flotta.storage_pb2 import ShardChanges, ShardSplit
from flotta_proto.flotta.watch_pb2 import Change
from flotta_runtime.clock import Clock
from flotta_runtime.logging import get_logger

from flotta_gateway.core.mirror_failures import (
    MirrorFailure,
    MirrorStalled,
    MovedOn,
    SourceChanging,
    SourceDoubtful,
    SourceHistoryGone,
    SourceLost,
    SourceRefused,
)
from flotta_gateway.core.scans import Residue
from flotta_gateway.dispatch.dispatcher import Dispatcher
from flotta_gateway.dispatch.node_call import RequestFailed
from flotta_gateway.mirrors.replication.idle_waits import WAIT_MS, IdleWaits
from flotta_gateway.mirrors.replication.kept_rows import Keeping, RowKeeper
from flotta_gateway.mirrors.replication.local_shard import Landed, LocalShard
from flotta_gateway.mirrors.replication.revision_waits import ReachedRevisions
from flotta_gateway.mirrors.replication.source_checks import newest_change, why_doubtful
from flotta_gateway.mirrors.replication.source_lineage import SourceLineage
from flotta_gateway.mirrors.replication.source_proofs import (
    prove_rows,
    prove_takeover,
)
from flotta_gateway.mirrors.replication.source_shard import (
    ANSWER_MS,
    CHANGES_BYTES,
    SETTLE_MS,
    FollowedShard,
    check_history,
    check_source,
)
from flotta_gateway.mirrors.replication.source_throttle import SourceThrottle
from flotta_gateway.mirrors.replication.steps import fold
from flotta_gateway.mirrors.replication.table_sources import TableSource
from flotta_gateway.mirrors.replication.table_trust import TableTrust

COPIED_AT_ONCE: Final = 8  # shards by one gateway; its others wait, so that the source need not remember their changes
CHANGES_BYTES_MAX: Final = 8 << 20  # that one round keeps in memory, give or take an answer
CHECK_AFTER_MS: Final = 2_000  # in a shorter silence, the source's disks cannot have been replaced
SHORT_MS: Final = 100  # a source that answers sooner without changes is asked again only after this time
FAST_EVERY_MS: Final = 40
"""Limits how often the source is polled while mirrors change fast and no caller waits for a revision: each answer is a
log entry."""
TERMS_EVERY_MS: Final = 60_000  # how often a shard without a witness tries to get one, as after an upgrade
REPORT_AFTER_MS: Final = 5_000  # shorter problems end by themselves
AT_SPLIT_MS: Final = 1_000  # how often a shard that waits at a split asks the source again
AT_SPLIT: Final = "the source has split its shards, and the mirror continues once its own have split too"


@dataclass(frozen=True, slots=True)
class MirrorContext:
    """What all mirrors of a gateway share. `spawn` runs a task of the gateway."""

    source: TableSource
    dispatcher: Dispatcher
    clock: Clock
    jitter: Callable[[], float]
    spawn: Callable[[str, Coroutine[Any, Any, None]], asyncio.Task[None]]
    rate: ChangeRate  # counts the changes of all mirrors
    throttle: SourceThrottle
    waits: IdleWaits = field(default_factory=IdleWaits)
    copying: asyncio.Semaphore = field(default_factory=partial(asyncio.Semaphore, COPIED_AT_ONCE))
    importing: asyncio.Semaphore = field(default_factory=partial(asyncio.Semaphore, COPIED_AT_ONCE))
    keeping: Keeping | None = None  # None: `mirror_keep` is 0


class _CopyRound(NamedTuple):
    """The steps that one round of reading the source has produced for the mirror's shard.

    `rows`: how many were copied. `is_last`: the source seemed to have no further changes.
    """

    steps: Sequence[Step]
    witness: Witness | None  # of all steps
    rows: int = 0
    is_last: bool = True


class ShardCopier:
    """Copies one shard of the source into the mirror, and then applies its changes.

    `guarded_from`: as in `table_plan.guarded_from`; None: no rows are guarded.
    """

    def __init__(
        self,
        parts: MirrorContext,
        copy: int,
        source: FollowedShard,
        local: LocalShard,
        reached: ReachedRevisions,
        trust: TableTrust,
        *,
        guarded_from: int | None = None,
        keeper: RowKeeper | None = None,
    ) -> None:
        self._copy = copy
        self._guarded_from = copy + 1 if guarded_from is None else guarded_from
        self._keeper = keeper
        self._witness_due_ms: int | None = None  # None: the shard has stored a witness
        self._source = source
        self._local = local
        self._lineage = SourceLineage(source, self._keys)
        self._reached = reached
        self._trust = trust
        self._parts = parts
        self._clock = clock = parts.clock
        self._problem = ""
        self._problem_ms = 0
        self._asked_ms = 0  # when the source was last asked for changes
        self._has_caught_up = False  # it had nothing new at all since this gateway last began to follow it
        self._is_settled = False  # the source had nothing new when it last answered
        self._heard_ms = clock.monotonic_ms()  # when the source last answered
        self._behind_ms = clock.monotonic_ms()  # since when changes are missing here; 0: none is
        self._was_current = False  # this gateway has seen it with all changes
        self._newest = 0  # the newest revision of the source that is known here
        self._split: ShardSplit | None = None  # that the source's last answer named
        self.has_other_keys = False  # the source's shard has split or merged, and this one cannot follow it there
        self.at = Progress()
        self.rows = 0  # that this copy has, as far as this gateway knows
        self.forgotten = ""  # why the source cannot return the next changes, so that a new copy is needed

    @property
    def _keys(self) -> Residue:
        return (self._local.index, self._source.num_shards)

    @property
    def _is_stalled(self) -> bool:
        return bool(self.forgotten) or self._trust.is_stopped

    @property
    def is_whole(self) -> bool:
        return self.at.whole and self.at.copy == self._copy

    @property
    def is_current(self) -> bool:
        """Whether the shard follows a source that has passed all checks, and has had all its changes."""
        return self._was_current and not self._is_stalled and not self._problem

    @property
    def split(self) -> ShardSplit | None:
        """The split of the source's shard, once all changes before it are here."""
        split = self._split
        return split if split is not None and self.is_whole and self.at.revision + 1 == split.revision else None

    @property
    def problem(self) -> str:
        """Why the shard is stalled, or empty. A problem that may be transient is reported after `REPORT_AFTER_MS`."""
        if self._is_stalled:
            return self._trust.problem or self.forgotten
        if self.split is not None and not self._problem and self.lag_ms >= REPORT_AFTER_MS:
            return AT_SPLIT
        is_old = self._clock.monotonic_ms() - self._problem_ms >= REPORT_AFTER_MS
        return self._problem if is_old else ""

    @property
    def lag_changes(self) -> int:
        return max(0, self._newest - max(self.at.revision, self._reached.covers))

    @property
    def lag_ms(self) -> int:
        return max(0, self._clock.monotonic_ms() - self._behind_ms) if self._behind_ms else 0

    @property
    def inherited_lag_ms(self) -> int:
        """The shard may have fallen behind before this gateway began to follow it. So until it has caught up, only the
        age of its newest change bounds the lag."""
        if self._was_current or not (self.is_whole and newest_change(self.at) and self.at.changed_ms):
            return 0
        return self._clock.wall_ms() - self.at.changed_ms

    @property
    def silent_ms(self) -> int:
        """For how long the shard has failed to get the source's changes; 0 while it follows them."""
        if self._is_stalled:
            return self._clock.monotonic_ms() - self._heard_ms
        return self.lag_ms if self._problem else 0

    async def run(self) -> None:
        """Copy and follow until the mirror has ended, or until `forgotten` is set. A stop is waited out."""
        pauses = 0
        while True:
            before = self.at
            try:
                await self._continue()
                return
            except MovedOn:
                pass  # after a short pause, so that one of the two gateways gets ahead
            except MirrorStalled:
                await self._wait_while_stopped()
            except SourceDoubtful as failure:
                self._log_stall(failure)
                self._trust.stop(failure.message)
                await self._wait_while_stopped()
            except SourceHistoryGone as failure:
                self._log_stall(failure)
                self.forgotten = failure.message
                return
            except (MirrorFailure, RequestFailed, ServiceError) as failure:
                if isinstance(failure, SourceLost):
                    self._parts.throttle.lost()
                # A failed page says nothing about following: another gateway may have completed the copy meanwhile.
                self.has_other_keys = isinstance(failure, SourceChanging) and self.is_whole
                self._failed(str(failure))
            except Exception as error:  # without another attempt, the mirror would stall forever
                get_logger("gateway.mirrors").error("a mirror has failed", exc_info=error)
                self._failed("this gateway failed to follow the source: see its log")
            pauses = pauses + 1 if self.at == before else 0
            await asyncio.sleep(pause_ms(pauses, self._parts.jitter()) / 1000)
            await self._parts.throttle.wait()

    async def _wait_while_stopped(self) -> None:
        self._source.rest()
        await self._trust.until_resumed()
        self._was_current = False

    def _log_stall(self, failure: MirrorFailure) -> None:
        table_id = self._local.table_id
        get_logger("gateway.mirrors").warning("a mirror is stalled", table_id=table_id, reason=failure.message)

    def _failed(self, problem: str) -> None:
        now_ms = self._clock.monotonic_ms()
        if not self._problem:
            self._problem_ms = now_ms
        self._problem = problem
        self._behind_ms = self._behind_ms or max(self._heard_ms, now_ms - WAIT_MS)  # it was there for most of the wait

    async def _continue(self) -> None:
        async with self._parts.throttle.here:
            landed = await self._local.progress()
        self._reached.land(landed)
        at = landed.progress
        if at.ended_ms:
            return
        if at.copy > self._copy:
            raise MirrorFailure("this gateway does not know yet that a new copy was requested")
        is_guarded = at.copy >= self._guarded_from
        is_overruled = at.copy < self._copy and not is_guarded
        witnesses = () if is_overruled else landed.witnesses
        self._lineage = SourceLineage(self._source, self._keys, witnesses, self._trust.admit_term)
        self._note_witnesses(landed)
        if at.copy < self._copy:
            at = Progress(copy=self._copy)
        self.at = at
        self._is_settled = False
        self._has_caught_up = False
        self._split = None
        if at.key:
            self.rows = max(self.rows, 1)  # another gateway has copied some
        self._trust.raise_if_stopped()
        try:
            await self._check_source(at)
            if not at.whole:
                async with self._parts.copying:
                    if is_guarded and not at.key and self._copy == self._local.first_copy:
                        await prove_takeover(self._source, self._local)
                    elif is_guarded and not at.key:
                        await check_source(self._source, landed.progress)
                        await prove_rows(self._source, self._local, self._lineage, landed.progress)
                    if self._keeper is not None:
                        await self._keeper.save_old_table(landed.progress)
                    at = await self._work(at, is_copying=True)
            await self._work(at, is_copying=False)
        except SourceHistoryGone:
            await check_source(self._source, self.at)  # older disks have forgotten, too
            await self._prove(self.at)
            raise

    async def _check_source(self, at: Progress) -> None:
        """Raise SourceDoubtful if the shard must not continue from where it is."""
        async with self._parts.throttle.there:
            self._newest = await check_source(self._source, at)
            await self._lineage.verify()
        self._parts.throttle.answered()

    async def _prove(self, at: Progress) -> None:
        """Raise SourceDoubtful unless the source once had the rows that this copy has brought."""
        if at.whole or at.key:
            await prove_rows(self._source, self._local, self._lineage, at, at.key)

    def _note_witnesses(self, landed: Landed) -> None:
        if landed.witnesses:
            self._witness_due_ms = None
        elif self._witness_due_ms is None:
            self._witness_due_ms = self._clock.monotonic_ms() + TERMS_EVERY_MS

    async def _renew_witness(self, at: Progress) -> _CopyRound:
        """Have an upgraded source name its terms. An empty step lets an upgraded shard store the witness that it
        has ignored so far."""
        self._witness_due_ms = self._clock.monotonic_ms() + TERMS_EVERY_MS
        await self._lineage.verify()
        witness = self._lineage.witness
        steps = [] if witness is None else [Step(before=at, after=at)]
        return _CopyRound(steps, witness, is_last=not self._behind_ms)

    async def _work(self, at: Progress, *, is_copying: bool) -> Progress:
        """Run rounds until all rows are copied, or for ever. Returns where the shard is then."""
        coming = self._begin_round(at)
        try:
            while True:
                copy_round = await coming
                after = copy_round.steps[-1].after if copy_round.steps else at
                is_end = is_copying and after.whole
                if not is_end:
                    coming = self._begin_round(after)
                await self._land(copy_round)
                at = after
                if is_end:
                    return at
        finally:
            coming.cancel()

    def _begin_round(self, at: Progress) -> asyncio.Task[_CopyRound]:
        copy_round = asyncio.create_task(self._follow(at) if at.whole else self._copy_page(at))
        copy_round.add_done_callback(lambda ended: ended.cancelled() or ended.exception())  # it may never be awaited
        return copy_round

    async def _land(self, copy_round: _CopyRound) -> None:
        if copy_round.steps or not copy_round.is_last:
            self._behind_ms = self._behind_ms or self._clock.monotonic_ms()
        for step in copy_round.steps:
            step.num_shards = self._source.num_shards
            if copy_round.witness is not None:
                step.witness.CopyFrom(copy_round.witness)
            if self._keeper is not None:
                await self._keeper.save_before(step)
            self._trust.raise_if_stopped()
            landed = await self._local.take(step)
            self._note_witnesses(landed)
            self._reached.land(landed)
            if landed.progress != step.after:
                raise MovedOn("another gateway has moved the shard")
            self.at = landed.progress
        self.rows += copy_round.rows
        self._problem = ""
        self.has_other_keys = False
        if copy_round.is_last and self.at.whole:
            self._behind_ms = 0
            self._was_current = True

    async def _follow(self, at: Progress) -> _CopyRound:
        """Wait for the next changes."""
        now_ms = self._clock.monotonic_ms()
        if self._witness_due_ms is not None and now_ms >= self._witness_due_ms and self._split is None:
            return await self._renew_witness(at)
        rest_ms = self._asked_ms + FAST_EVERY_MS - now_ms
        if rest_ms > 0 and self._parts.rate.is_fast(now_ms) and not self._reached.lowest_wanted:
            await asyncio.sleep(rest_ms / 1000)
        if self._split is not None:
            await asyncio.sleep(AT_SPLIT_MS / 1000)
        self._asked_ms = self._clock.monotonic_ms()
        answer = await self._wait(at.revision)
        _check_revision(at, answer.upto)
        await self._lineage.admit(answer.term_id, answer.upto)
        split = answer.split if answer.HasField("split") else None
        # A source that was started again has forgotten its revisions until then. Those without a change must not count.
        self._is_settled = self._has_caught_up and answer.upto == at.revision
        self._has_caught_up = self._has_caught_up or not answer.changes
        self._parts.rate.add(len(answer.changes))
        self._heard_ms = self._clock.monotonic_ms()
        waited_ms = self._heard_ms - self._asked_ms
        if not answer.changes and waited_ms < SHORT_MS:
            await asyncio.sleep(SHORT_MS / 1000)
        elif (answer.changes or self._source.swaps_logs) and waited_ms >= CHECK_AFTER_MS:
            await check_history(self._source, at)
        self._newest = max(self._newest, answer.newest)
        # An answer from history files ends with its file, so it may be short although more changes follow.
        is_last = answer.ByteSize() < CHANGES_BYTES // 2 and split is None and answer.newest <= answer.upto
        if not is_last and self._newest <= answer.upto:
            self._newest = await self._source.revision(may_have_split=True)
        self._newest = max(self._newest, answer.upto)
        self._split = split
        return _CopyRound(
            fold(at, answer.changes, answer.upto, mark=self._mark()), self._lineage.witness, is_last=is_last
        )

    async def _wait(self, revision: int) -> ShardChanges:
        if not self._has_caught_up:  # the time of a wait may be too short for a large change
            return await self._source.changes(revision, at_once=True)
        wait_ms = self._parts.waits.wait_ms(self._asked_ms) if self._is_settled else SETTLE_MS
        try:
            return await self._source.changes(revision, wait_ms=wait_ms)
        except (SourceLost, SourceRefused) as failure:
            now_ms = self._clock.monotonic_ms()
            is_crowded = isinstance(failure, SourceRefused) and failure.code is KvCode.RATE_LIMITED
            if is_crowded or now_ms - self._asked_ms > WAIT_MS:
                self._parts.waits.shorten(now_ms)
            raise

    async def _copy_page(self, at: Progress) -> _CopyRound:
        """Read the next page, and then what changed since the last one. If that is too much for one round, the page is
        read again in the next one."""
        page = await self._source.page(at.key, at.revision)
        _check_revision(at, page.revision)
        await self._lineage.admit_page(page.revision)
        changes = [] if at.key else await self._last_change(page.revision)
        size = 0
        upto = at.revision
        began_ms = self._clock.monotonic_ms()
        while at.key and upto < page.revision:
            answer = await self._source.changes(upto, at_once=True)
            if answer.upto <= upto:
                if self._clock.monotonic_ms() - began_ms >= ANSWER_MS:
                    raise MirrorFailure("the source has rows that are newer than the changes it returned")
                await asyncio.sleep(SHORT_MS / 1000)  # a replica that is behind has answered
                continue
            await self._lineage.admit(answer.term_id, answer.upto)
            changes += answer.changes
            size += answer.ByteSize()
            upto = answer.upto
            if size > CHANGES_BYTES_MAX:
                return _CopyRound(fold(at, changes, upto, mark=self._mark()), self._lineage.witness)
        self._heard_ms = self._clock.monotonic_ms()
        self._newest = max(self._newest, page.revision)
        return _CopyRound(fold(at, changes, upto, page, mark=self._mark()), self._lineage.witness, len(page.rows))

    async def _last_change(self, revision: int) -> list[Change]:
        """The source's last change up to a revision; none if it is forgotten. A copy begins with it, because a source
        with other disks is recognised by it."""
        back = 1
        with suppress(SourceHistoryGone):
            while back < 2 * revision:
                answer = await self._source.changes(max(0, revision - back), at_once=True)
                if known := [change for change in answer.changes if change.revision <= revision]:
                    return known[-1:]
                back *= 2
        return []

    def _mark(self) -> int:
        """A number that no other round has, most likely."""
        return int(self._parts.jitter() * (1 << 52)) << 8


def _check_revision(at: Progress, revision: int) -> None:
    """Raise SourceDoubtful unless the source's shard may have come to this revision."""
    if doubt := why_doubtful(at, revision):
        raise SourceDoubtful(doubt)
