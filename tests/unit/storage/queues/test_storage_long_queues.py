"""Counts of long queues are exact although they skip unchanged markers. Neither they nor takes read more in a longer
queue."""

from random import Random
from unittest import mock

import pytest
from flotta_cluster.ranges import after_prefix
from flotta_proto.flotta.txn_pb2 import Txn
from flotta_replica import block_summaries
from flotta_replica.block_summaries import BlockSummaries
from flotta_replica.engine.gaps import FrozenGapView, GapView
from flotta_storage.deletion.clear_command import clear_payload
from flotta_storage.queues import job_counts, marker_blocks
from flotta_storage.queues.job_counts import NO_LIMIT, QueueCount
from flotta_storage.queues.take_plan import QueueAlarms, TakePlan

from tests.harness.queues.queue_steps import MAIL, delete, enqueue, job, lease, marker, put
from tests.harness.storage.log_entries import txn_payload
from tests.unit.storage.indexed_shard import Shard, install_snapshot

BLOCK_JOBS = 4
HOUR_MS = 3_600_000


@pytest.fixture(autouse=True)
def small_blocks(monkeypatch):
    monkeypatch.setattr(job_counts, "STEP_ROWS", BLOCK_JOBS)
    monkeypatch.setattr(job_counts, "SAMPLED_MARKERS", 3)
    monkeypatch.setattr(marker_blocks, "STEP_BLOCKS", 3)


@pytest.fixture
def scanned_keys(monkeypatch):
    """The keys of all rows that scans return."""
    keys = []

    def record_scans(view_type):
        scan = view_type.scan

        def recorded_scan(*arguments, **options):
            for row in scan(*arguments, **options):
                keys.append(row[0])
                yield row

        monkeypatch.setattr(view_type, "scan", recorded_scan)

    record_scans(GapView)
    record_scans(FrozenGapView)
    return keys


def commit(shard, steps):
    shard.do(txn_payload(shard.now_ms, 1, MAIL.prefix, "", Txn(success=steps).SerializeToString()))


def count_jobs(shard, now_ms=None, rows_max=NO_LIMIT):
    count = QueueCount(shard.replica, "mail", now_ms or shard.now_ms, rows_max)
    list(count.steps())
    return count


def count_every_marker(shard, now_ms, rows_max):
    with mock.patch.object(shard.machine, "block_summaries", BlockSummaries()):
        return count_jobs(shard, now_ms, rows_max)


def result_of(count):
    return count.counts, count.retrying, count.lower_bounds


def markers_of_each_kind(shard, number):
    return [
        put(MAIL.ready(job(number)), marker()),
        put(MAIL.dead(job(number)), marker()),
        put(MAIL.waiting(job(number)), marker(delay_ms=HOUR_MS)),
        put(MAIL.waiting(job(number), shard.now_ms + HOUR_MS + number), marker()),
        put(MAIL.waiting(job(number), shard.now_ms - HOUR_MS + number), marker()),
    ]


def shard_with_markers(count):
    shard = Shard()
    commit(shard, [step for number in range(count) for step in markers_of_each_kind(shard, number)])
    return shard


def change_markers(shard, random, keys):
    shard.now_ms += random.randrange(3)
    job_id = job(random.randrange(200), priority=random.randrange(2))
    sorted_key = MAIL.waiting(job_id, shard.now_ms + random.randrange(-50, 400))
    key = random.choice([MAIL.ready(job_id), MAIL.dead(job_id), MAIL.waiting(job_id), sorted_key, sorted_key + b"!"])
    action = random.randrange(100)
    if action < 70 or not keys:
        keys.append(key)
        commit(shard, [put(key, marker(delay_ms=random.randrange(400), attempts=random.randrange(2), error="e"))])
    elif action < 99:
        commit(shard, [delete(keys.pop(random.randrange(len(keys))))])
    else:
        shard.do(clear_payload(shard.now_ms, 1, key, after_prefix(key[: len(MAIL.ready())])))


@pytest.mark.parametrize("seed", range(3))
def test_overlapping_counts_agree_with_the_markers_at_their_start(seed):
    random = Random(seed)
    shard = Shard()
    keys = []
    running = []
    for _ in range(400):
        change_markers(shard, random, keys)
        if len(running) < 3:
            limits = (shard.now_ms - random.choice((0, 0, 30)), random.choice((NO_LIMIT, NO_LIMIT, 10)))
            count = QueueCount(shard.replica, "mail", *limits)
            running.append((count, count.steps(), count_every_marker(shard, *limits)))
        for count, steps, expected in list(running):
            if any(next(steps, True) for _ in range(random.randrange(1, 8))):
                assert result_of(count) == result_of(expected)
                running = [other for other in running if other[0] is not count]
    for _, steps, _ in running:
        steps.close()
    assert len(shard.machine.block_summaries) > 10


def test_count_reads_only_the_markers_near_a_change(scanned_keys):
    def rows_read(jobs):
        shard = shard_with_markers(jobs)
        count_jobs(shard)
        commit(shard, [delete(MAIL.ready(job(0))), *markers_of_each_kind(shard, jobs)])
        shard.now_ms += 1_000
        scanned_keys.clear()
        counts = count_jobs(shard).counts
        assert (counts.ready, counts.delayed, counts.dead) == (2 * jobs + 1, 2 * jobs + 2, jobs + 1)
        return len(scanned_keys)

    assert 0 < rows_read(400) == rows_read(40) < 40


def test_count_beside_writes_is_remembered(scanned_keys):
    shard = shard_with_markers(100)
    for _ in QueueCount(shard.replica, "mail", shard.now_ms, NO_LIMIT).steps():
        commit(shard, [lease("busy")])
    scanned_keys.clear()
    count_jobs(shard)
    assert len(scanned_keys) < 20


def test_inserts_do_not_fragment_the_blocks():
    shard = Shard()
    for number in Random(1).sample(range(200), 200):
        commit(shard, [put(MAIL.ready(job(number)), marker())])
        count_jobs(shard)
    assert len(shard.machine.block_summaries) <= 2 * 200 // BLOCK_JOBS


def test_short_and_emptied_queues_have_no_blocks():
    shard = Shard()
    for number in range(20):
        commit(shard, [put(MAIL.ready(job(number)), marker())])
        count_jobs(shard)
        assert bool(shard.machine.block_summaries) == (number + 1 >= BLOCK_JOBS)
    commit(shard, [delete(MAIL.ready(job(number))) for number in range(20)])
    assert not shard.machine.block_summaries


def test_blocks_are_bounded(monkeypatch):
    monkeypatch.setattr(block_summaries, "BLOCKS_MAX", 5)
    shard = shard_with_markers(40)
    assert [count_jobs(shard).counts.ready for _ in range(2)] == [80, 80]
    assert len(shard.machine.block_summaries) == 5


def test_snapshot_replaces_the_blocks():
    shard = shard_with_markers(40)
    assert count_jobs(shard).counts.dead == 40
    ahead = shard_with_markers(40)
    commit(ahead, [delete(MAIL.dead(job(20)))])
    install_snapshot(shard, ahead)
    assert count_jobs(shard).counts.dead == 39


def test_take_reads_as_many_rows_in_a_longer_queue(scanned_keys):
    def rows_read(jobs):
        shard = Shard()
        commit(shard, [lease("a"), *enqueue(*map(job, range(jobs)))])
        commit(shard, [put(MAIL.waiting(job(number), shard.now_ms + HOUR_MS), marker()) for number in range(jobs)])
        commit(shard, [put(MAIL.held("a", job(number)), marker()) for number in range(jobs)])
        scanned_keys.clear()
        plan = TakePlan(shard.machine.view(), shard.replica.ledger(), MAIL, QueueAlarms(), shard.now_ms)
        assert plan.grant("a", b"id", 10)
        plan.close()
        return len(scanned_keys)

    assert 0 < rows_read(400) == rows_read(40) < 40
