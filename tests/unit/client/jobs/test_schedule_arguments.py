"""Invalid schedules are refused before any request."""

from datetime import timedelta, timezone
from types import SimpleNamespace

import pytest
from flotta import InvalidArgumentError, PayloadTooLargeError, Queue, Schedule
from flotta._core.queues.queue_spec import QueueSpec
from flotta._core.queues.queue_state import SharedQueueState
from flotta_cluster.queue_rows import new_job_id, tick_ms_of


@pytest.mark.parametrize(
    ("argument", "message"),
    [
        ({"name": ""}, "name must not be empty"),
        ({"name": "a/b"}, "name must be printable"),
        ({"name": None}, "name"),
        ({"cron": 60}, "cron"),
        ({"cron": "every day"}, "cron is 'every day'; it must have five fields"),
        ({"cron": "0 24 * * *"}, "bad hour"),
        ({"cron": "0 0 31 4 *"}, "bad day-of-month"),
        ({"cron": "0 0 */31 * MON#2"}, "never fires"),
        ({"zone": "Oslo"}, "zone is 'Oslo'; it must be an IANA name"),
        ({"zone": None}, "zone"),
        ({"zone": timezone(timedelta(hours=1))}, "or a ZoneInfo"),
        ({"cron": "@reboot"}, "five fields"),
        ({"overlap": "no"}, "overlap"),
        ({"value": 7}, "value is of type int"),
        ({"value": bytes(65_537)}, "the limit is 65536"),
        ({"priority": 101}, "priority"),
        ({"catch_up_ms": -1}, "catch_up_ms"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_invalid_schedule_is_refused(argument, message):
    arguments = {"name": "digest", "cron": "0 9 * * *", "value": "all"} | argument
    queue = Queue(SimpleNamespace(table="queues", connections=None), QueueSpec("mail", bytes, None, None, None))
    with pytest.raises((InvalidArgumentError, PayloadTooLargeError), match=message):
        queue.schedule(**arguments)


@pytest.mark.parametrize(
    ("schedules", "message"),
    [
        (None, "schedules is of type NoneType"),
        ({}, "schedules is of type dict"),
        (["digest"], "an item of type str"),
        ([Schedule("digest", "@daily", "")] * 2, "'digest' twice"),
        ([Schedule("digest", "@daily", "")] * 1_001, "the limit is 1000"),
        ([Schedule("a", "@daily", ""), Schedule("b", "0 24 * * *", "")], "schedule 'b': cron"),
    ],
)
def test_invalid_set_is_refused(schedules, message):
    queue = Queue(SimpleNamespace(table="queues", connections=None), QueueSpec("mail", bytes, None, None, None))
    with pytest.raises(InvalidArgumentError, match=message):
        queue.set_schedules(schedules)


def test_no_job_of_a_producer_looks_like_a_tick():
    state = SharedQueueState()
    job_ids = [new_job_id(0, *state.next_position(5_000), "0" * 14) for _ in range(70_000)]
    assert not any(map(tick_ms_of, job_ids))
    assert job_ids == sorted(set(job_ids))
