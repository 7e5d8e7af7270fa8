"""Exponential backoff, for every retry loop of clients and services. Pure."""

from __future__ import annotations

DOUBLINGS_MAX = 30


def backoff(retries: int, first: float, longest: float, jitter: float = 0.0) -> float:
    """The wait after `retries` earlier waits, in the unit of `first`: it doubles from `first` up to `longest`.

    `jitter`, a random number in [0, 1), adds up to a quarter, so that callers that failed together retry apart."""
    return min(first * (1 << min(retries, DOUBLINGS_MAX)), longest) * (1 + 0.25 * jitter)
