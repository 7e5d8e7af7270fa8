"""The term log of a shard that is mirrored."""

from __future__ import annotations

from flotta_replica.registry import raise_revisions
from flotta_storage.mirrors.term_log import TERMS_MAX

from tests.unit.storage.term_log_source import Source


def test_first_request_starts_the_log_without_counting_as_a_write() -> None:
    source = Source()
    started_ms = source.clock.wall_ms()
    source.elect()
    source.clock.advance(5_000)
    first = source.elect()
    assert not source.is_due()
    assert source.terms() == source.terms() == [(first, started_ms)]
    assert (len(source.groups.proposals), source.machine.group_time_ms()) == (1, 0)


def test_unrecorded_term_counts_as_part_of_the_next_one() -> None:
    source = Source()
    first = source.elect()
    source.terms()
    source.groups.propose_many_with(100, [raise_revisions(1_000)], lambda _: None, 1_000)
    assert not source.is_due()
    unrecorded = source.elect()
    source.elect()
    assert source.is_due()
    assert [revision for revision, _ in source.terms()] == [first, unrecorded]
    assert not source.is_due()


def test_only_the_latest_terms_are_kept() -> None:
    source, starts = Source(), []
    for _ in range(TERMS_MAX + 2):
        starts.append(source.elect())
        source.terms()
    assert [revision for revision, _ in source.terms()] == starts[2:]


def test_nothing_is_logged_while_a_replica_may_run_an_older_release() -> None:
    source = Source()
    source.elect()
    source.level -= 1
    assert source.terms() == [] and not source.groups.proposals
    source.level += 1
    source.terms()
    current, source.level = source.elect(), -1
    assert source.terms()[-1][0] == current, "a log without the current term could hide a restart"
    assert len(source.groups.proposals) == 1
