"""Races in a consumer's bookkeeping, its leases and backoff, and the order of job ids."""

import pytest
from flotta import Entry
from flotta._core.queues.job_lease import AckBatch, ConsumerLease, JobLedger, extended_lease_ms
from flotta._core.queues.queue_spec import QueueSpec
from flotta._core.queues.queue_state import SharedQueueState
from flotta_cluster.queue_rows import LEASE_MS_MAX, QueueKeys
from flotta_proto.flotta.queues_pb2 import Marker, TakenJob

KEYS, LEASE = QueueKeys("mail"), ConsumerLease("worker", 10.0)
JOB = TakenJob(id="a" * 32, token=7, marker=Marker(attempts=1, attempts_max=5))
ROW = Entry(KEYS.held(LEASE.name, JOB.id), JOB.marker.SerializeToString(), JOB.token, 0, 0, 0)


def test_reply_between_two_listings_keeps_its_job():
    ledger = JobLedger(KEYS)
    ledger.reconcile(LEASE, [ROW])
    hold = ledger.receive(LEASE, JOB)
    ledger.reconcile(LEASE, [ROW])
    assert (list(ledger.holds.values()), hold.decision, ledger.suspects) == ([hold], None, set())


def test_rewritten_marker_is_no_orphan_while_its_version_is_unknown():
    ledger = JobLedger(KEYS)
    hold = ledger.receive(LEASE, JOB)
    hold.is_rewritten = True
    for _ in range(2):
        ledger.reconcile(LEASE, [Entry(ROW.key, ROW.value, 8, 0, 0, 0)])
    ledger.note_rewrite(hold, 8)
    assert (ledger.holds, hold.version, hold.decision) == ({(ROW.key, 8): hold}, 8, None)


def test_late_reply_does_not_deliver_a_released_job():
    ledger = JobLedger(KEYS)
    ledger.reconcile(LEASE, [ROW])
    ledger.reconcile(LEASE, [ROW])
    (orphan,) = ledger.holds.values()
    assert orphan.decision.key == KEYS.ready(JOB.id)
    ledger.note_answer(orphan, True, 0.0)
    assert ledger.receive(LEASE, JOB) is None
    assert ledger.receive(LEASE, TakenJob(id=JOB.id, token=9, marker=JOB.marker))


def test_acknowledgements_wait_only_for_further_quick_jobs():
    def add(batch, now_s):
        return len(batch.add(JobLedger(KEYS).receive(LEASE, JOB), now_s))

    batch, left = AckBatch(9, 0.0), AckBatch(9, 0.0)
    assert [add(batch, now_s) for now_s in [0.0] * 6 + [1.0] * 3] == [0, 0, 0, 0, 5, 0, 2, 0, 2]
    assert (add(left, 0.0), len(left.close()), add(left, 0.0)) == (0, 1, 2)


def test_positions_survive_clock_jitter_but_follow_a_correction():
    state = SharedQueueState()
    positions = [state.next_position(now_ms) for now_ms in (900_000, 899_990, 900_001, 1_000)]
    assert positions == [(900_000, 1), (900_000, 2), (900_001, 1), (1_000, 1)]


def attempts_of(spec):
    _, txn = spec.enqueue_txn(lambda: (1, 1), ["job"], 0, 0, "", None)
    return Marker.FromString(txn.success[1].put.value).attempts_max


def test_default_retries_outlast_an_hour_with_the_worst_jitter():
    spec = QueueSpec("mail", bytes, None, None, None)
    assert sum(spec.retry_delay_ms(attempt, 1.0) for attempt in range(1, attempts_of(spec))) > 3_600_000


@pytest.mark.parametrize("backoff", [(0, None), (None, 9)])
def test_handle_with_retry_arguments_keeps_its_attempts(backoff):
    assert attempts_of(QueueSpec("mail", bytes, 7, *backoff)) == 7
    assert attempts_of(QueueSpec("mail", bytes, None, *backoff)) == 25


def test_extended_lease_grows_up_to_a_limit():
    assert [extended_lease_ms(1_000, Marker(attempts=n)) for n in (2, 3, 4, 25)] == [4_000, 16_000, 64_000, 64_000]
    assert extended_lease_ms(LEASE_MS_MAX, Marker(attempts=2)) == LEASE_MS_MAX
