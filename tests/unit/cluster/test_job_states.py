import pytest
from flotta_cluster.queue_rows import RANKS_END, QueueKeys, RowKind
from flotta_cluster.queues.job_states import job_due_ms, job_state
from flotta_proto.flotta.queues_pb2 import Marker

KEYS = QueueKeys("mail")
JOB = "a" * 32


def marker(**fields):
    return Marker(attempts_max=2, **fields).SerializeToString()


@pytest.mark.parametrize(
    ("value", "state"), [(marker(attempts=1), "ready"), (marker(attempts=2), "dead"), (b"\xff", "dead")]
)
def test_abandoned_job_has_the_state_after_its_recovery(value, state):
    assert job_state(RowKind.HELD, value, has_lease=True) == "running"
    assert job_state(RowKind.HELD, value, has_lease=False) == state


@pytest.mark.parametrize(
    ("key", "value", "due_ms"),
    [
        (KEYS.ready(JOB), marker(delay_ms=5), 0),
        (KEYS.waiting(JOB), marker(delay_ms=5), 105),
        (KEYS.waiting(JOB, RANKS_END), marker(behind=JOB), RANKS_END),
        (KEYS.waiting(JOB, RANKS_END - 1), marker(behind=JOB), 0),
        (KEYS.waiting(JOB, 107), marker(delay_ms=5), 107),  # by a clock that was never set
        (KEYS.blocked_job("g", 1, 0, JOB), marker(), 0),
        (KEYS.blocked_job("g", 1, 0, JOB), marker(delay_ms=5), 105),
    ],
)
def test_due_time(key, value, due_ms):
    assert job_due_ms(KEYS, key, value, written_ms=100) == due_ms
