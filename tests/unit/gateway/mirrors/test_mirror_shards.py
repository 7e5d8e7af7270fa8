"""A shard copies and follows its source, despite lost answers and a concurrent gateway."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from flotta_gateway.core.mirror_failures import MirrorFailure, SourceDoubtful, SourceHistoryGone, SourceLost
from flotta_gateway.mirrors.replication import shard_copier, source_shard
from flotta_gateway.mirrors.replication.idle_waits import SHORT_MS, WAIT_MS, WAIT_MS_MAX
from flotta_gateway.mirrors.replication.shard_copier import REPORT_AFTER_MS
from flotta_gateway.mirrors.replication.source_checks import UNPROVEN, has_run_since
from flotta_gateway.mirrors.replication.source_shard import SourceShard
from flotta_gateway.mirrors.replication.source_throttle import SourceThrottle
from flotta_proto.flotta.mirror_pb2 import Progress, Term, TermLog, Witness
from flotta_proto.flotta.storage_pb2 import Reply
from flotta_proto.flotta.watch_pb2 import Row
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_runtime.clock import SYSTEM_CLOCK
from flotta_storage.core import unsafe_recovery

from tests.harness.manual_clock import ManualClock
from tests.harness.mirrors.mirror_source import put
from tests.harness.waiting import until
from tests.unit.gateway.mirrors.followed_site import Site, doubts, until_stalled

LOST = SourceLost(True, "the connection broke")


async def test_shard_copies_and_follows_its_source(site: Site) -> None:
    mirror = site.follow()
    await site.same()
    assert (mirror.rows, mirror.is_whole) == (30, True)
    site.source.change(put(b"new"), cleared=((b"01", b"02"),))
    await site.same()
    assert site.local.at == Progress(copy=1, whole=True, revision=31, changed=31, changed_ms=310)
    assert (mirror.lag_changes, mirror.problem) == (0, "")


async def test_changes_during_the_copy_are_followed(site: Site) -> None:
    site.follow()
    for number in range(60):
        site.source.change(put(b"%03d" % (number % 40), b"%d" % number))
        await asyncio.sleep(0)
    await site.same()


async def test_row_larger_than_a_page_is_copied_alone(site: Site) -> None:
    large = bytes(source_shard.PAGE_BYTES + 1)
    site.source.change(put(b"000", large), put(b"0155", large), put(b"zzz", large))
    site.follow()
    await site.same()


async def test_lost_answers_cost_nothing_but_time(site: Site) -> None:
    site.source.failures = [LOST, SourceLost(False, "nobody is there"), LOST]
    site.local.lose = 3
    site.follow()
    await site.same()
    site.source.failures, site.local.lose = [LOST], 1
    site.source.change(put(b"000", b"newer"))
    await site.same()


async def test_few_shards_ask_a_source_that_does_not_answer() -> None:
    """With thousands, the others would take the time of the whole cluster."""
    turns, went = SourceThrottle(ManualClock()), []

    async def go(number: int) -> None:
        await turns.wait()
        went.append(number)

    await go(0)
    turns.lost()
    await go(1)  # one shard has to find out whether it is back
    later = [asyncio.create_task(go(number)) for number in (2, 3)]
    turns._next_ms = 3_600_000.0  # as after many others
    await asyncio.sleep(0)
    assert went == [0, 1]
    turns.answered()
    await asyncio.gather(*later)
    assert len(went) == 4


async def test_a_lost_source_is_followed_again_once_it_answers(site: Site) -> None:
    site.source.failures = [LOST] * 3
    site.follow()
    await site.same()
    assert site.turns._answers.is_set()


async def test_a_large_change_gets_through_a_slow_connection(site: Site) -> None:
    """It comes at some time of a wait, whose end would cut it off again and again."""
    site.source.slow_until_ms = site.clock.monotonic_ms() + 50_000
    site.follow()
    await site.same()
    site.source.change(put(b"large"))
    await site.same()


async def test_two_gateways_may_follow_the_same_shard(site: Site) -> None:
    site.follow()
    site.follow()
    await site.same()
    for number in range(20):
        site.source.change(put(b"%03d" % number, b"newer"))
        await asyncio.sleep(0)
    await site.same()


async def test_a_new_copy_replaces_all_rows(site: Site) -> None:
    site.follow()
    await site.same()
    await site.leave()
    site.source.states[-1].pop(b"003")  # the history does not record this
    site.follow(copy=2)
    async with asyncio.timeout(20):
        while (site.local.at.copy, site.local.at.whole) != (2, True):
            site.local.moved.clear()
            await site.local.moved.wait()
    assert b"003" not in site.local.rows and len(site.local.rows) == 29


async def test_a_promoted_mirror_is_left_alone(site: Site) -> None:
    site.local.at = Progress(copy=1, whole=True, revision=3, ended_ms=77)
    site.follow()
    async with asyncio.timeout(20):
        await site.running[-1]
    assert (site.local.rows, site.source.asked) == ({}, 0)


async def test_source_with_older_disks_deletes_no_mirrored_rows(site: Site) -> None:
    site.follow()
    await site.same()
    await site.leave()
    before = dict(site.local.rows)
    site.source.revision, site.source.states[-1] = 20, {}
    mirror = site.follow()
    assert "has gone back from revision 30 to 20" in await until_stalled(mirror)
    assert doubts(mirror) and site.local.rows == before


async def test_cloned_source_is_not_followed(site: Site) -> None:
    site.follow()
    site.source.change(put(b"last"))
    await site.same()
    site.source.change(put(b"later"))
    await site.same()
    await site.leave()
    site.source.changes[-1].time_ms += 1
    site.source.change(put(b"written to the copy"))
    mirror = site.follow()
    assert "a different change at revision 32" in await until_stalled(mirror)
    assert b"written to the copy" not in site.local.rows


async def test_cloned_source_is_not_followed_even_without_new_changes(site: Site) -> None:
    site.source.refuse()  # it has a revision, and is no change
    site.follow()
    await site.same()
    assert site.local.at == Progress(copy=1, whole=True, revision=31, changed=30, changed_ms=300)
    await site.leave()
    site.source.changes[-1].time_ms += 1
    site.source.change(put(b"written to the copy"))
    assert "a different change at revision 30" in await until_stalled(site.follow())
    assert b"written to the copy" not in site.local.rows


async def test_a_source_that_was_recovered_unsafely_is_not_followed(site: Site) -> None:
    site.follow()
    await site.same()
    await site.leave()
    site.source.revision += unsafe_recovery.REVISIONS_SKIPPED
    assert "recovered unsafely" in await until_stalled(site.follow())


async def test_unsafe_recovery_is_detected_when_the_survivor_lagged_far(site: Site) -> None:
    """Its revisions continue from its own last one, which is lower than that of the mirror. The lost rows were new, so
    the source has no older version of them."""
    for number in range(20):
        site.source.change(put(b"new %02d" % number))
    site.follow()
    await site.same()
    await site.leave()
    before = dict(site.local.rows)
    own_entries = 4  # of the recovery and the election
    site.source.states[-1] = dict(site.source.states[30])
    site.source.revision = site.source.since = 30 + own_entries + unsafe_recovery.REVISIONS_SKIPPED
    mirror = site.follow()
    assert "recovered unsafely" in await until_stalled(mirror)
    assert doubts(mirror) and site.local.rows == before


async def test_compacted_changes_require_a_new_copy(site: Site) -> None:
    site.follow()
    await site.same()
    await site.leave()
    site.source.change(put(b"missed"))
    site.source.since = 31
    mirror = site.follow()
    assert "revision 30 is not known" in await until_stalled(mirror)
    assert mirror.forgotten and not doubts(mirror)


async def next_wait(site: Site) -> float:
    """How long the shard waits for changes after an answer that there are none."""
    async with asyncio.timeout(20):
        while True:
            await asyncio.sleep(0)
            wait_ms = site.source.waits_until_ms - site.clock.monotonic_ms()
            if wait_ms >= WAIT_MS:
                return wait_ms
            site.source.end_wait()


async def test_many_idle_shards_wait_longer(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shard_copier, "SHORT_MS", 0)
    site.follow()
    await site.same()
    for shards, wait_ms in ((1, WAIT_MS), (500, WAIT_MS), (1_000, 20_000), (10_000, WAIT_MS_MAX)):
        site.waits.shards = shards
        site.source.waits_until_ms = 0
        site.source.end_wait()
        assert await next_wait(site) == wait_ms


@pytest.mark.parametrize(
    "failure", [LOST, Reply(code=Status.RATE_LIMITED, message="too many shards of mirrors wait at this gateway")]
)
async def test_long_waits_that_fail_become_short(
    site: Site, monkeypatch: pytest.MonkeyPatch, failure: SourceLost | Reply
) -> None:
    """A proxy may end them, or they may take the room of others."""
    monkeypatch.setattr(shard_copier, "SHORT_MS", 0)
    site.waits.shards = 10_000
    mirror = site.follow()
    await site.same()
    assert await next_wait(site) == WAIT_MS_MAX
    site.clock.advance(30_000)
    site.source.failures = [failure]
    site.source.waits_until_ms = 0
    site.source.end_wait()
    await until(lambda: mirror.lag_ms > 0)
    assert mirror.lag_ms == WAIT_MS
    assert await next_wait(site) == WAIT_MS
    site.clock.advance(SHORT_MS)
    site.source.end_wait()
    assert await next_wait(site) == WAIT_MS_MAX


async def test_older_disks_are_detected_despite_compacted_history(site: Site) -> None:
    """Many writes, or a merge of shards, have taken them beyond the revision that the mirror knows."""
    site.source.change(put(b"003", b"newer"))
    site.follow()
    await site.same()
    await site.leave()
    older = put(b"003", b"older")
    older.version = 4
    site.source.states.append({**site.source.states[-1], b"003": older})
    site.source.revision = site.source.since = 60
    mirror = site.follow()
    assert await until_stalled(mirror) == UNPROVEN
    assert doubts(mirror) and site.local.rows[b"003"].value == b"newer"


def term(first_revision: int, started_ms: int) -> Term:
    return Term(first_revision=first_revision, leader_started_ms=started_ms)


@pytest.mark.parametrize(("terms", "is_proven"), [([], False), ([term(31, 200)], True), ([term(31, 400)], False)])
def test_source_without_names_proves_only_the_time_since_its_start(terms: list[Term], is_proven: bool) -> None:
    assert has_run_since(TermLog(terms=terms, shard_count=1), 300) is is_proven


@pytest.mark.parametrize(("time_ms", "is_proven"), [(299, False), (300, True)])
def test_source_whose_time_precedes_a_change_proves_nothing(time_ms: int, is_proven: bool) -> None:
    assert has_run_since(TermLog(terms=[term(1, 100)], shard_count=1, time_ms=time_ms), 300) is is_proven


def answering(reply: Reply) -> SourceShard:
    async def ask(*_: object) -> Reply:
        return reply

    return SourceShard(ask, (0, 1), SYSTEM_CLOCK)


def term_reply(*terms: tuple[int, int], **fields: Any) -> Reply:
    """`terms`: the first revision of each, and that of the entry which recorded it."""
    listed = [Term(first_revision=first, logged_revision=logged) for first, logged in terms]
    return Reply(code=Status.OK, value=TermLog(terms=listed, shard_count=1, **fields).SerializeToString())


@pytest.mark.parametrize(
    "reply",
    [
        Reply(code=Status.INVALID_ARGUMENT),
        term_reply(),
        term_reply((2, 3)),
        term_reply((2, 0)),
        term_reply((2, 3), (30, 31)),
    ],
)
async def test_source_before_0_10_is_refused(reply: Reply) -> None:
    with pytest.raises(MirrorFailure, match="upgrade the source"):
        await answering(reply).terms()


@pytest.mark.parametrize("named", [[], [{"term_id": 5, "last_revision": 30}]], ids=["held", "finished"])
async def test_source_of_0_10_is_followed(named: list[dict[str, int]]) -> None:
    log = await answering(term_reply((31, 31), named=named)).terms()
    assert len(log.named) == len(named)


async def leave_until_all_is_overwritten(site: Site) -> dict[bytes, Row]:
    """Returns the rows of the mirror. The source forgets its changes."""
    site.follow()
    await site.same()
    await site.leave()
    for key in site.local.rows:
        site.source.change(put(key, b"newer"))
    site.source.since = site.source.revision
    return dict(site.local.rows)


@pytest.mark.parametrize(("started_ms", "failure"), [(400, SourceDoubtful), (1, SourceHistoryGone)])
async def test_overwritten_rows_are_replaced_only_with_proof(
    site: Site, started_ms: int, failure: type[Exception]
) -> None:
    site.source.started_ms = started_ms
    await leave_until_all_is_overwritten(site)
    mirror = site.follow()
    await until_stalled(mirror)
    assert doubts(mirror) is (failure is SourceDoubtful)


async def test_source_rollback_after_automatic_copy_request_deletes_no_rows(site: Site) -> None:
    rows = await leave_until_all_is_overwritten(site)
    site.source.started_ms = 400
    assert await until_stalled(site.follow(copy=2, is_guarded=True)) == UNPROVEN
    assert site.local.rows == rows


async def test_automatic_copy_refuses_an_unsafely_recovered_source(site: Site) -> None:
    """Its process has never restarted."""
    await leave_until_all_is_overwritten(site)
    site.source.started_ms = 1
    site.source.revision += unsafe_recovery.REVISIONS_SKIPPED
    assert "recovered unsafely" in await until_stalled(site.follow(copy=2, is_guarded=True))


@pytest.mark.parametrize("older", ["source", "mirror"])
async def test_idle_shard_gets_a_witness_after_an_upgrade_without_a_new_copy(site: Site, older: str) -> None:
    site.local.stores_witnesses = older != "mirror"
    site.source.term_id = 0 if older == "source" else 5
    site.follow()
    await site.same()
    await until(lambda: site.source.waits_until_ms)
    assert not site.local.witnesses
    site.local.stores_witnesses, site.source.term_id = True, 5
    site.clock.advance(shard_copier.TERMS_EVERY_MS)
    site.source.end_wait()
    await until(lambda: site.local.witnesses)
    assert site.local.witnesses == [Witness(term_id=5, revision=30, shard_count=1)]
    assert site.local.at.copy == 1


@pytest.mark.parametrize(
    ("named", "failure"),
    [({5: 30}, SourceHistoryGone), ({5: 29}, SourceDoubtful), ({}, SourceDoubtful)],
    ids=["restart", "rollback", "no record"],
)
async def test_new_copy_needs_the_term_of_the_witness(site: Site, named: dict[int, int], failure: type) -> None:
    site.source.term_id = 5
    await leave_until_all_is_overwritten(site)
    site.source.named, site.source.term_id = named, 7
    mirror = site.follow()
    await until_stalled(mirror)
    assert doubts(mirror) is (failure is SourceDoubtful)


async def test_changes_of_another_history_are_refused_although_no_request_has_failed(site: Site) -> None:
    site.source.term_id = 5
    mirror = site.follow()
    await site.same()
    await until(lambda: site.source.waits_until_ms)
    site.source.named, site.source.term_id = {5: 29}, 7
    site.source.change(put(b"other"))
    assert await until_stalled(mirror) == UNPROVEN
    assert b"other" not in site.local.rows


async def test_changes_of_an_unnamed_term_wait_for_its_name(site: Site) -> None:
    site.source.term_id = 5
    site.follow()
    await site.same()
    site.source.elect(0)
    site.source.change(put(b"new"))
    asked = site.source.asked
    await until(lambda: site.source.asked > asked + 6)
    assert b"new" not in site.local.rows
    site.source.term_id = 7
    await site.same()
    assert [witness.term_id for witness in site.local.witnesses] == [7]


async def test_copy_resumes_where_another_gateway_stopped(site: Site) -> None:
    site.local.at = Progress(copy=1, key=b"007", revision=30)
    site.local.rows = {key: row for key, row in site.source.states[-1].items() if key < b"007"}
    mirror = site.follow()
    await site.same()
    assert mirror.rows == 1 + 23, "the rows of the other gateway count as one"


async def test_a_copy_that_another_gateway_began_has_rows(site: Site) -> None:
    """Otherwise the mirror looks like one into which nothing was copied, and may be promoted."""
    site.source.failures = [LOST] * 1_000
    site.local.at = Progress(copy=1, key=b"007", revision=7)
    mirror = site.follow()
    await site.source.next_request()
    assert (mirror.rows, mirror.is_whole) == (1, False)


async def test_source_that_returns_no_changes_is_eventually_reported(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shard_copier, "SHORT_MS", 0)
    site.source.stuck = True
    site.local.at = Progress(copy=1, key=b"007", revision=7)
    mirror = site.follow()
    async with asyncio.timeout(20):
        while site.source.asked < 5:  # it has a page, and asks for the changes before it
            await site.source.next_request()
        site.clock.advance(source_shard.ANSWER_MS)
        while not mirror._problem:
            await site.source.next_request()
    site.clock.advance(REPORT_AFTER_MS)
    assert mirror.problem == "the source has rows that are newer than the changes it returned"


async def test_revoked_token_is_eventually_reported(site: Site) -> None:
    refusal = Reply(code=Status.PERMISSION_DENIED, message="credential site lacks read on table t10001")
    site.source.failures = [refusal] * 1_000
    mirror = site.follow()
    async with asyncio.timeout(20):
        await site.source.next_request()
        await site.source.next_request()  # the first one was refused by then
    assert mirror.problem == ""
    site.clock.advance(REPORT_AFTER_MS)
    assert mirror.problem == f"the source refuses: {refusal.message}"
    assert mirror.lag_ms == REPORT_AFTER_MS
    site.source.failures.clear()
    await site.same()


async def test_a_copy_waits_while_the_source_has_other_shards(site: Site) -> None:
    site.source.residue = (0, 2)
    mirror = site.follow()
    async with asyncio.timeout(20):
        while not mirror._problem:
            await site.source.next_request()
    site.clock.advance(REPORT_AFTER_MS)
    assert mirror.problem == "the source's shards are being split or merged"
    assert not mirror.has_other_keys, "another gateway may complete the copy, and then follow the split"
    site.source.residue = (0, 1)
    await site.same()


async def test_a_whole_shard_notes_that_the_source_has_other_shards(site: Site) -> None:
    site.follow()
    await site.same()
    await site.leave()
    site.source.residue = (0, 2)
    site.source.change(put(b"new"))
    mirror = site.follow()
    await until(lambda: mirror.has_other_keys)
