"""Carries the term logs (`mirrors/term_log.py`) of a mirrored table through a merge.

Only a source's own log shows whether it restarted with all its changes, and the source is deleted after the merge. So
the target's leader collects the logs once all rows are copied, and `kv.merge@2` stores their union. A merge without
them loses nothing but the proof: a mirror may then have to wait for an operator.

Invariants:
- The union has every term whose leader started after its `since_ms`, and at most `MERGED_TERMS_MAX`.
- The process that collects the logs also proposes the merge, so no restart lies between the two.
"""

from __future__ import annotations

import asyncio
import enum
from collections.abc import Awaitable, Callable, Iterable
from typing import Final

from flotta_cluster.features import Feature
from flotta_cluster.term_logs import all_terms, complete_since_ms, had_some_keys
from flotta_consensus.groups import Groups
from flotta_proto.flotta.mirror_pb2 import MergedTerms, Term, TermLog

from flotta_storage.core.keys import TERMS_KEY
from flotta_storage.core.open_merges import MergeSource, OpenMerge
from flotta_storage.merge.merge_source import SourcePage
from flotta_storage.mirrors.term_requests import has_recorded_term, read_term_log
from flotta_storage.node_parts import NodeParts
from flotta_storage.replicas.replica_table import Replica

MERGED_TERMS_MAX: Final = 512  # about 10 KiB, which every child of the shard inherits
LOGS_AT_ONCE: Final = 4
WAIT_MS: Final = 60_000  # for a source that has failed since its last page; its keys are unavailable meanwhile

AskPage = Callable[[MergeSource, bool], Awaitable[SourcePage | None]]


class NoTerms(enum.Enum):
    NOT_YET = enum.auto()  # the merge waits for the next round
    NEVER = enum.auto()  # it continues without them


def add_log(merged: MergedTerms, log: TermLog, extra: Iterable[Term] = ()) -> bool:
    """Add the log of one of the merging shards. False if it is empty. The oldest leaders make way for newer ones."""
    since_ms = complete_since_ms(log)
    if since_ms is None:
        return False
    distinct = {
        (term.leader_started_ms, term.first_revision, term.shard_index, term.shard_count)
        for term in (*merged.terms, *all_terms(log), *extra)
        if had_some_keys(term, merged.shard_index, merged.shard_count)
    }
    newest_first = sorted(distinct, reverse=True)
    dropped_ms = [started_ms for started_ms, *_ in newest_first[MERGED_TERMS_MAX:]]
    merged.since_ms = max(merged.since_ms, since_ms, *dropped_ms)
    del merged.terms[:]
    for started_ms, revision, index, count in newest_first:
        if started_ms > merged.since_ms:
            merged.terms.add(
                first_revision=revision, leader_started_ms=started_ms, shard_index=index, shard_count=count
            )
    return True


class TermCollector:
    """Collects the term logs for the merges that this node leads."""

    def __init__(self, parts: NodeParts, groups: Groups, page: AskPage) -> None:
        self._parts = parts
        self._groups = groups
        self._page = page
        self._deadlines_ms: dict[int, dict[int, int]] = {}  # by the target's group, then by the merge's order

    def forget(self, group: int) -> None:
        """The target's merge has ended."""
        self._deadlines_ms.pop(group, None)

    async def collect(self, replica: Replica, open_merge: OpenMerge) -> MergedTerms | NoTerms:
        """For a merge whose sources are copied whole. The caller must propose the merge before it awaits anything."""
        if replica.machine.kept_row(TERMS_KEY) is None or not self.is_known_to_all(replica):
            return NoTerms.NEVER
        clock = self._parts.clock
        # A merge that another leader has finished is not forgotten here, and its deadline must not apply to the next.
        deadline_ms = self._deadlines_ms.get(replica.group, {}).get(open_merge.order, clock.monotonic_ms() + WAIT_MS)
        self._deadlines_ms[replica.group] = {open_merge.order: deadline_ms}
        merged = await self._of_sources(replica, open_merge)
        if isinstance(merged, NoTerms):
            return merged if clock.monotonic_ms() < deadline_ms else NoTerms.NEVER
        # A term that is recorded after the merge would seem to have had all keys from its beginning.
        if not has_recorded_term(replica, self._groups):
            return NoTerms.NOT_YET
        add_log(merged, read_term_log(replica, self._parts.stamps))
        merged.revision = replica.applied_revision()
        return merged

    def is_known_to_all(self, replica: Replica) -> bool:
        """Whether `kv.merge@2` may be used. Nodes without a replica count too: the planner may move one there."""
        levels = self._parts.levels
        needed = Feature.MERGED_TERMS.level
        has_older_node = any(0 <= levels((node,)) < needed for node in self._parts.model.view.numbers)
        return replica.level(levels) >= needed and not has_older_node

    async def _of_sources(self, replica: Replica, open_merge: OpenMerge) -> MergedTerms | NoTerms:
        count = open_merge.shard_count
        merged = MergedTerms(shard_index=open_merge.sources[0].shard_index % count, shard_count=count)
        started_ms = self._parts.stamps.started_ms(replica)
        for first in range(0, len(open_merge.sources), LOGS_AT_ONCE):
            sources = open_merge.sources[first : first + LOGS_AT_ONCE]
            pages = await asyncio.gather(*(self._page(source, False) for source in sources))
            for source, page in zip(sources, pages, strict=True):
                if page is None or page.revision < source.revision:  # a replica that is behind lacks terms
                    return NoTerms.NOT_YET
                log = TermLog.FromString(page.term_log)
                # For the source's keys, this leader's term begins where the source ends. That exposes a rollback to
                # the middle of the merge, after which only the target needs to restart.
                takeover = Term(first_revision=source.revision + 1, leader_started_ms=started_ms)
                takeover.shard_index = log.shard_index
                takeover.shard_count = log.shard_count
                if page.token != source.token or not add_log(merged, log, [takeover]):
                    return NoTerms.NEVER
        return merged
