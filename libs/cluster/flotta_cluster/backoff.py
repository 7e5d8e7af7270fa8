"""Exponential backoff, for every retry loop and polling loop of clients and services. Pure."""

from __future__ import annotations

from collections.abc import Iterator

DOUBLINGS_MAX = 30
FIRST_POLL_S = 0.005
POLL_GROWTH = 1.4


def backoff(retries: int, first: float, longest: float, jitter: float = 0.0) -> float:
    """The wait after `retries` earlier waits, in the unit of `first`: it doubles from `first` up to `longest`.

    `jitter`, a random number in [0, 1), adds up to a quarter, so that callers that failed together retry apart."""
    return min(first * (1 << min(retries, DOUBLINGS_MAX)), longest) * (1 + 0.25 * jitter)


def poll_pauses_s(longest_s: float) -> Iterator[float]:
    """The endless pauses between polls for the end of some work. They grow with the time that has passed, so that short
    work is not delayed, and long work is polled rarely."""
    pause_s = FIRST_POLL_S
    while True:
        pause_s = min(pause_s, longest_s)
        yield pause_s
        pause_s *= POLL_GROWTH
