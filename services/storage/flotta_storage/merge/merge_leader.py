"""The leader's part in a merge, and in the removal of a dropped table.

The leader of a source begins a history, and seals the shard when the map says so. The leader of the target copies the
sources page by page, reports when it lacks only the newest changes, and takes the keys once the sources are sealed and
copied whole.

Each step is an entry that the shard's own records check (`merge_source.py`, `merge_target.py`). So a step that is
repeated, or that a former leader takes, does no harm. Invariant: after `ROUND_MS`, a round of copying does not go
through the sources again. The next one, here or at another leader, continues with what is missing. Only if a source has
broken its history does the merge start from scratch.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from flotta_cluster.hashing import table_of
from flotta_consensus.api import Committed
from flotta_consensus.groups import Groups
from flotta_replica.registry import raise_revisions
from flotta_runtime.logging import get_logger

from flotta_storage.core.resharding.open_merges import CopyPhase, MergeSource, OpenMerge
from flotta_storage.core.shard_state import ShardState
from flotta_storage.merge.expiry_times import time_difference_ms, with_earlier_times
from flotta_storage.merge.merge_source import (
    SourcePage,
    direct_seal_payload,
    end_history_payload,
    seal_payload,
    start_history_payload,
)
from flotta_storage.merge.merge_steps import MergeStep, next_step, wanted
from flotta_storage.merge.merge_target import (
    MergeKind,
    cancel_merge_payload,
    copy_payload,
    merge_payload,
    mirror_merge_payload,
    start_merge_payload,
)
from flotta_storage.merge.source_pages import AskPage
from flotta_storage.mirrors.mirror_command import begin_payload
from flotta_storage.node_parts import NodeParts
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.replicas.stamps import NO_STAMP, upkeep_stamp_ms

STEP_TIMEOUT_MS: Final = 10_000
ROUND_MS: Final = 1_000
PAGES_MAX: Final = 4  # pages that one target asks its sources for at the same time


class MergeLeader:
    """The leader's part in merging a shard, and in removing a dropped table.

    Takes part in the rounds of `LeaderDuties`: `is_due` is cheap, and `work` takes the next steps. `on_change` is
    called when there is something to report.
    """

    def __init__(self, parts: NodeParts, groups: Groups, page: AskPage, on_change: Callable[[], None]) -> None:
        self._groups = groups
        self._model = parts.model
        self._clock = parts.clock
        self._stamp_ms = parts.stamps.of
        self._upkeep_stamp_ms = partial(upkeep_stamp_ms, parts.stamps.of)
        self._page = page
        self._account = parts.disk_account
        self._on_change = on_change
        self._caught_up: dict[int, int] = {}  # by group: the merge that lacks only the newest changes
        self._draining: set[int] = set()  # targets whose sources were nearly copied at the last look
        # By a source's group and token: how much earlier the times of its rows become.
        self._differences_ms: dict[tuple[int, int], int] = {}
        self._log = get_logger("storage.merges")

    def is_due(self, replica: Replica) -> bool:
        return self._step(replica) is not MergeStep.WAIT

    def caught_up(self, replica: Replica) -> int:
        """The order of the merge for which a shard led here has all but the newest changes; 0: none."""
        order = self._caught_up.get(replica.group, 0)
        open_merge = replica.open_merge() if order else None
        return order if open_merge is not None and open_merge.order == order else 0

    async def work(self, replica: Replica) -> None:
        if not replica.has_applied_term(self._groups):
            return
        step = self._step(replica)
        state = replica.state()
        open_merge = replica.open_merge()
        if step is MergeStep.START_HISTORY:
            await self._propose(replica, start_history_payload(self._upkeep_stamp_ms(replica)), "history begun")
            step = self._step(replica)  # a shard of a dropped table is sealed at once
        if step in (MergeStep.SEAL, MergeStep.SEAL_DIRECTLY):
            encode = seal_payload if step is MergeStep.SEAL else direct_seal_payload
            await self._propose(replica, encode(self._upkeep_stamp_ms(replica)), "shard sealed")
            self._on_change()
        elif step is MergeStep.END_HISTORY:
            is_over: bool | None = False
            while is_over is False and self._step(replica) is MergeStep.END_HISTORY:
                is_over = await self._propose(replica, end_history_payload(NO_STAMP))
        elif step is MergeStep.START_MERGE and state is not None:
            asked = wanted(state, self._model.shard(replica.shard_id), self._model.sources(replica.shard_id))
            if asked is not None and await self._is_marked(replica, state):
                await self._propose(replica, start_merge_payload(self._upkeep_stamp_ms(replica), asked), "merge begun")
        elif step is MergeStep.CANCEL_MERGE and open_merge is not None:
            await self._cancel_merge(replica, open_merge)
        elif step is MergeStep.COPY and open_merge is not None:
            await self._copy(replica, open_merge.order)
        elif step is MergeStep.MERGE and open_merge is not None:
            await self._merge(replica, open_merge)

    def _step(self, replica: Replica) -> MergeStep:
        shard = self._model.shard(replica.shard_id)
        sources = self._model.sources(replica.shard_id)
        open_merge = replica.open_merge()
        has_history = replica.has_history()
        if shard is None or not (shard.into or shard.sealing or sources or open_merge is not None or has_history):
            return MergeStep.WAIT  # nearly always, and many times a second, so before the record is decoded
        state = replica.state()
        if state is None or shard.group != replica.group:
            return MergeStep.WAIT
        splitting = replica.open_split() is not None
        return next_step(state, shard, sources, open_merge, has_history=has_history, splitting=splitting)

    async def _propose(self, replica: Replica, payload: bytes, said: str = "") -> Any:
        """The result of an entry; None if it was not committed. `said` is logged if the result is True."""
        outcome = await self._groups.propose(replica.group, payload, STEP_TIMEOUT_MS)
        if not isinstance(outcome, Committed):
            return None
        if said and outcome.result is True:
            self._log.info(said, shard=replica.shard_id, index=outcome.index)
        return outcome.result

    async def _is_marked(self, replica: Replica, state: ShardState) -> bool:
        """Whether the records of a mirror's shard say what it is. If it has taken no step yet, they are made to say so:
        later, the rows of the sources would look like writes of clients, and the shard would never take a step."""
        rule = self._model.rules.get(table_of(replica.shard_id))
        if rule is None or not rule.mirror_copy or replica.mirror_progress() or replica.machine.group_time_ms():
            return True
        return await self._propose(replica, begin_payload(state.epoch)) is not None

    async def _cancel_merge(self, replica: Replica, open_merge: OpenMerge) -> None:
        self._caught_up.pop(replica.group, None)
        self._draining.discard(replica.group)
        payload = cancel_merge_payload(self._upkeep_stamp_ms(replica), open_merge.order)
        await self._propose(replica, payload, "merge cancelled")

    async def _copy(self, replica: Replica, order: int) -> None:
        """Copy pages of all sources, for one round or until there are no more for now."""
        end_ms = self._clock.monotonic_ms() + ROUND_MS
        slots = asyncio.Semaphore(PAGES_MAX)
        while (open_merge := replica.open_merge()) is not None and open_merge.order == order:
            if open_merge.whole:
                await self._merge(replica, open_merge)
                return
            if self._lacks_space(replica.shard_id):
                self._caught_up.pop(replica.group, None)
                self._draining.discard(replica.group)
                return
            open_sources = [source for source in open_merge.sources if not source.whole]
            fetched = await asyncio.gather(*(self._one_page(replica, order, source, slots) for source in open_sources))
            open_merge = replica.open_merge()
            if any(page is None or page.phase is CopyPhase.ROWS for page in fetched):
                self._draining.discard(replica.group)
            if open_merge is None or any(page is None for page in fetched):
                return  # a page is missing, or the merge is another one: the next round looks again
            pages = [page for page in fetched if page is not None]
            if all(page.phase is not CopyPhase.ROWS and not page.more for page in pages):
                # The sources drain while the merge can still be cancelled. Otherwise the keys of a sealed one might
                # wait for the quorum of another table.
                self._draining.add(replica.group)
                if self._caught_up.get(replica.group) != order and not any(page.undrained for page in pages):
                    self._caught_up[replica.group] = order
                    self._on_change()
                if not all(source.whole for source in open_merge.sources):
                    return
            elif self._clock.monotonic_ms() >= end_ms:
                return

    def _lacks_space(self, shard_id: str) -> bool:
        """The last changes of sealed sources may use the reserve, because their keys are unavailable until then."""
        if any(source.sealing for source in self._model.sources(shard_id)):
            return False
        return bool(self._account.obstacle(f"the merge into {shard_id}", self._model.nodes_of(shard_id)))

    async def _one_page(
        self, replica: Replica, order: int, source: MergeSource, slots: asyncio.Semaphore
    ) -> SourcePage | None:
        """Ask for the next page of a source, and write it into the log of the target. None: there was no page, it did
        not fit, or the merge had to be cancelled."""
        async with slots:
            asked_ms = self._stamp_ms(replica)
            page = await self._page(source, replica.group in self._draining)
            if page is None:
                return None
            if source.token not in (0, page.token):
                # The history was broken, so the copy may lack changes.
                open_merge = replica.open_merge()
                if open_merge is not None:
                    await self._cancel_merge(replica, open_merge)
                return None
            if not page.rows and (page.phase, page.cursor) == (source.phase, source.cursor):
                return page
            if not source.token:
                self._differences_ms.pop((source.group, page.token), None)  # left by an earlier copy
            got_ms = self._stamp_ms(replica)
            by_ms = self._differences_ms.setdefault(
                (source.group, page.token), time_difference_ms(page, asked_ms, got_ms)
            )
            # An empty page of a shard that was never written to does not count as a write to the target.
            stamp_ms = got_ms if page.rows or page.group_time_ms else self._upkeep_stamp_ms(replica)
            payload = copy_payload(stamp_ms, order, source, with_earlier_times(page, by_ms))
            landed = await self._propose(replica, payload)
            return page if landed is True else None

    async def _merge(self, replica: Replica, open_merge: OpenMerge) -> None:
        gap = open_merge.revision - replica.applied_revision()
        if gap >= 0:
            await self._propose(replica, raise_revisions(gap + 1))
        encode = merge_payload if replica.mirror_progress() is None else mirror_merge_payload
        if await self._propose(replica, encode(self._upkeep_stamp_ms(replica), open_merge.order)) is MergeKind.MERGED:
            self._caught_up.pop(replica.group, None)
            self._draining.discard(replica.group)
            for source in open_merge.sources:
                self._differences_ms.pop((source.group, source.token), None)
            self._log.info("shards merged", shard=replica.shard_id, shard_count=open_merge.shard_count)
            self._on_change()
