"""Exponential backoff doubles up to its limit, and jitter only lengthens it."""

from itertools import islice

from flotta_cluster.backoff import FIRST_POLL_S, backoff, poll_pauses_s


def test_backoff_doubles_up_to_the_maximum():
    assert [backoff(retries, 25, 150) for retries in range(5)] == [25, 50, 100, 150, 150]


def test_days_of_retries_do_not_overflow():
    assert backoff(10**6, 0.1, 2.0, jitter=0.5) == 2.25


def test_polls_delay_work_by_less_than_half_its_time():
    waited_s = 0.0
    for pause_s in islice(poll_pauses_s(0.5), 10_000):
        assert pause_s <= min(FIRST_POLL_S + waited_s / 2, 0.5)
        waited_s += pause_s
    assert pause_s == 0.5
