"""The term logs that the target of a merge collects, and what a mirror concludes from them."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
from flotta_cluster.features import Feature
from flotta_cluster.term_logs import complete_since_ms
from flotta_gateway.mirrors.replication.source_checks import Lineage, lineage_of, lineage_of_row
from flotta_proto.flotta.mirror_pb2 import MergedTerms, Term, TermLog, Witness
from flotta_proto.flotta.watch_pb2 import Row
from flotta_storage.core.open_merges import CopyPhase, MergeSource, OpenMerge
from flotta_storage.merge.merge_source import SourcePage
from flotta_storage.merge.merged_terms import MERGED_TERMS_MAX, WAIT_MS, NoTerms, TermCollector, add_log

from tests.unit.storage.term_log_source import Source

LEVEL = Feature.MERGED_TERMS.level
TOKEN = 7
LAST_REVISION = 50  # of the source


def term(first_revision: int, started_ms: int, index: int, count: int) -> Term:
    return Term(first_revision=first_revision, leader_started_ms=started_ms, shard_index=index, shard_count=count)


def witness(revision: int, time_ms: int, keys: tuple[int, int]) -> Witness:
    return Witness(revision=revision, time_ms=time_ms, shard_index=keys[0], shard_count=keys[1])


def log_of(index: int, count: int, *terms: tuple[int, int]) -> TermLog:
    return TermLog(terms=[term(*one, index, count) for one in terms], shard_index=index, shard_count=count)


def merge(target: TermLog, *sources: TermLog, revision: int = 100) -> TermLog:
    """The target's log afterwards."""
    count = target.shard_count // (len(sources) + 1)
    merged = MergedTerms(shard_index=target.shard_index, shard_count=count, revision=revision)
    assert all(add_log(merged, log) for log in (*sources, target))
    return TermLog(terms=target.terms, shard_index=target.shard_index, shard_count=count, merged=merged)


RESTARTED = merge(log_of(0, 2, (2, 100), (10, 400)), log_of(1, 2, (2, 120), (31, 400)))


@pytest.mark.parametrize(
    ("change", "lineage"),
    [
        (witness(30, 300, (1, 2)), Lineage.PROVEN),
        (witness(31, 300, (1, 2)), Lineage.BRANCHED),
        (witness(31, 300, (3, 4)), Lineage.BRANCHED),
        (witness(9, 300, (0, 2)), Lineage.PROVEN),
        (witness(10, 300, (0, 2)), Lineage.BRANCHED),
        (witness(10, 300, (1, 3)), Lineage.BRANCHED),  # its keys went to both shards
        (witness(9, 110, (1, 2)), Lineage.UNKNOWN),  # the absorbed shard's log does not reach back
    ],
)
def test_change_is_judged_by_the_shards_that_had_its_keys(change: Witness, lineage: Lineage) -> None:
    assert lineage_of(change, RESTARTED) is lineage


def test_logs_of_merged_shards_prove_no_row() -> None:
    """Deletions may have followed it."""
    assert lineage_of_row(Row(version=5, update_time_ms=300), RESTARTED) is Lineage.UNKNOWN


def test_witness_of_a_merged_shard_needs_its_log() -> None:
    log = log_of(0, 2, (2, 100))
    log.shard_count = 1
    assert lineage_of(witness(9, 300, (1, 2)), log) is Lineage.UNKNOWN


def test_witness_says_nothing_about_a_shard_with_other_keys() -> None:
    assert lineage_of(witness(30, 300, (1, 2)), log_of(0, 2, (2, 100), (10, 400))) is Lineage.UNKNOWN


def test_clock_that_was_ahead_in_an_answer_is_no_rollback() -> None:
    log = log_of(0, 1, (2, 100))
    log.time_ms = 299
    assert lineage_of(Witness(revision=9, time_ms=300, shard_count=1, observed=True), log) is Lineage.UNKNOWN


def test_second_merge_keeps_the_terms_of_the_first() -> None:
    even, odd = (
        merge(log_of(index, 4, (2, 100), (10, 400)), log_of(index + 2, 4, (2, 100), (20, 400))) for index in (0, 1)
    )
    log = merge(even, odd, revision=200)
    assert lineage_of(witness(19, 300, (3, 4)), log) is Lineage.PROVEN
    assert lineage_of(witness(20, 300, (3, 4)), log) is Lineage.BRANCHED


def test_merge_without_terms_ends_the_proof() -> None:
    first = merge(log_of(0, 4, (2, 100), (10, 400)), log_of(2, 4, (2, 100), (10, 400)))
    assert complete_since_ms(first) == 100
    first.shard_count = 1
    assert complete_since_ms(first) == 400

    older = log_of(0, 4, (2, 100), (10, 400))
    older.shard_count = 2
    assert complete_since_ms(merge(older, log_of(1, 2, (2, 100)))) == 400


def test_proof_ends_once_terms_after_the_merge_are_forgotten() -> None:
    log = log_of(0, 1, (900, 800))
    log.merged.CopyFrom(RESTARTED.merged)
    assert complete_since_ms(log) == 800


def test_oldest_leaders_are_dropped_with_the_proof_for_their_time() -> None:
    logs = [log_of(index, 8, *((number, 8 * number + index) for number in range(1, 129))) for index in range(8)]
    log = merge(*logs, revision=1_000)
    since_ms = complete_since_ms(log)
    assert len(log.merged.terms) == MERGED_TERMS_MAX
    assert sorted(one.leader_started_ms for one in log.merged.terms) == list(range(since_ms + 1, 8 * 129))


class Target(Source):
    """A leader that has copied its one source. `page` is that source's next answer."""

    def __init__(self) -> None:
        super().__init__()
        self.level = LEVEL
        self.spare_level = LEVEL  # of a node without a replica
        self.elect()
        self.terms()
        term_log = log_of(1, 2, (2, 100)).SerializeToString()
        self.page: SourcePage | None = SourcePage(TOKEN, LAST_REVISION, 0, CopyPhase.WHOLE, b"", term_log=term_log)
        model = SimpleNamespace(view=SimpleNamespace(numbers=[99]))
        parts: Any = SimpleNamespace(clock=self.clock, stamps=self.stamps, levels=self._level_of, model=model)
        self._collector = TermCollector(parts, self.shards.groups, self._ask_page)

    def _level_of(self, nodes: Any) -> int:
        return self.spare_level if 99 in nodes else self.level

    async def _ask_page(self, source: MergeSource, drain: bool) -> SourcePage | None:
        return self.page

    async def collect(self, order: int = 1) -> MergedTerms | NoTerms:
        (replica,) = self.replicas
        source = MergeSource("shard-1", 2, 1, TOKEN, CopyPhase.WHOLE, revision=LAST_REVISION)
        return await self._collector.collect(replica, OpenMerge(order, 1, (source,)))


async def test_target_takes_over_where_the_source_ends() -> None:
    """The target's process has started since a change that came after an earlier, lost merge."""
    target = Target()
    started_ms = target.clock.wall_ms()
    target.stamps.started_ms = lambda replica: started_ms + 5_000
    merged = await target.collect()
    assert term(LAST_REVISION + 1, started_ms + 5_000, 1, 2) in merged.terms


@pytest.mark.parametrize(
    ("level", "spare_level", "has_terms"),
    [(LEVEL - 1, LEVEL, False), (-1, LEVEL, False), (LEVEL, LEVEL - 1, False), (LEVEL, -1, True)],
)
async def test_terms_are_kept_only_without_older_nodes(level: int, spare_level: int, has_terms: bool) -> None:
    target = Target()
    target.level = level
    target.spare_level = spare_level
    assert (await target.collect() is not NoTerms.NEVER) == has_terms


@pytest.mark.parametrize("fields", [{"term_log": b""}, {"token": TOKEN + 1}], ids=["no log", "other history"])
async def test_source_without_a_valid_log_does_not_delay_the_merge(fields: dict[str, Any]) -> None:
    target = Target()
    target.page = replace(target.page, **fields)
    assert await target.collect() is NoTerms.NEVER


@pytest.mark.parametrize("is_behind", [False, True])
async def test_merge_waits_for_a_source_until_its_deadline(is_behind: bool) -> None:
    target = Target()
    target.page = replace(target.page, revision=LAST_REVISION - 1) if is_behind else None
    assert await target.collect() is NoTerms.NOT_YET
    target.clock.advance(WAIT_MS)
    assert await target.collect() is NoTerms.NEVER


async def test_merge_does_not_inherit_the_deadline_of_one_that_another_leader_finished() -> None:
    target = Target()
    target.page = None
    assert await target.collect(order=1) is NoTerms.NOT_YET
    target.clock.advance(WAIT_MS)
    assert await target.collect(order=2) is NoTerms.NOT_YET


async def test_merge_waits_until_the_current_term_is_recorded() -> None:
    target = Target()
    target.elect()
    assert await target.collect() is NoTerms.NOT_YET
    target.terms()
    assert isinstance(await target.collect(), MergedTerms)
