"""Exponential backoff doubles up to its limit, and jitter only lengthens it."""

from flotta_cluster.backoff import backoff


def test_backoff_doubles_up_to_the_maximum():
    assert [backoff(retries, 25, 150) for retries in range(5)] == [25, 50, 100, 150, 150]


def test_days_of_retries_do_not_overflow():
    assert backoff(10**6, 0.1, 2.0, jitter=0.5) == 2.25
