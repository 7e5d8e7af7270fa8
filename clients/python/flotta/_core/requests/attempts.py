"""The attempts of one call: its deadline, exponential backoff with jitter, and whether an attempt is in doubt."""

from __future__ import annotations

import time
from collections.abc import Callable
from random import SystemRandom

from flotta_cluster.backoff import backoff
from flotta_runtime.clock import SYSTEM_CLOCK, Clock

from flotta._core.requests.deadlines import within_deadline_s
from flotta._core.requests.flow_window import FlowKey

PAUSE_MS = 25
PAUSE_MS_MAX = 1_000
ATTEMPT_MS_MIN = 10  # after a pause: an attempt with less time would only put the outcome in doubt
LAST_ATTEMPT_MS = 250
"""Time that the last pause leaves for an attempt, so that a cluster that is back by then can answer. A call shorter
than 2.5 s leaves a tenth of its time."""
_JITTER = SystemRandom()  # retries in background threads must not draw from the generator that a program has seeded


def jitter() -> float:
    """A random number in [0, 1)."""
    return _JITTER.random()


def time_for_rerun_s(run_s: float) -> float:
    """The time that a wait must leave to a transaction whose function takes `run_s`: for two runs, because the first
    may lose to the caller that it waited for, and for a commit. A quick function gets none, because so late a commit
    would only put the outcome in doubt."""
    commit_s = LAST_ATTEMPT_MS / 1000
    return 2 * run_s + commit_s if 2 * run_s > commit_s else 0.0


class Attempts:
    """The deadline and the backoff of one call's attempts.

    Made when the call begins. Pauses double up to a second, and vary by a quarter.
    """

    _pause_ms: float = PAUSE_MS
    _least_ms = 0  # the shortest next pause
    _sent_ms = 0
    is_admitted = False
    on_late_reply: Callable[[bytes], object] | None = None  # as in `Rpc`

    def __init__(self, timeout_ms: float, clock: Clock = SYSTEM_CLOCK) -> None:
        self.timeout_s = within_deadline_s(timeout_ms / 1000)
        self.deadline_s = time.monotonic() + self.timeout_s
        self._clock = clock
        self.in_doubt = False
        """Whether an earlier attempt may have changed something. The caller sets it, and resets it before the call's
        next request."""
        self.has_begun = False
        """Whether the call has sent a request or run a function, or continues one that has: it reads the next page, or
        keeps or returns what the client holds. It needs no admission, and its requests do not wait behind new calls."""
        self.flow: FlowKey | None = None  # in which its requests are counted; None: only while the client is busy

    def __copy__(self) -> Attempts:
        """Each request of a transaction gets a copy. The generic `copy.copy` takes several times as long."""
        other = object.__new__(type(self))
        other.__dict__.update(self.__dict__)
        return other

    def begin(self) -> int:
        """Begin an attempt. Returns the age in milliseconds of the first attempt in doubt; 0: there is none."""
        now_ms = self._clock.elapsed_ms()
        if not self.in_doubt:
            self._sent_ms = now_ms
        return now_ms - self._sent_ms

    def left_s(self) -> float:
        """At least a millisecond, since a timeout of 0 is refused."""
        return max(0.001, self.deadline_s - time.monotonic())

    def is_over(self) -> bool:
        return time.monotonic() >= self.deadline_s

    def pause_at_least(self, pause_ms: int) -> None:
        """Set the least length of the next pause."""
        self._least_ms = max(self._least_ms, pause_ms)

    def has_time_for_pause(self) -> bool:
        """Whether there is time for another pause, shorter than usual perhaps, and an attempt."""
        least_ms = max(self._least_ms, min(self._pause_ms, PAUSE_MS)) * 1.25
        return time.monotonic() + least_ms / 1000 + self._last_attempt_s() < self.deadline_s

    def has_time_for_attempt(self) -> bool:
        """Asked after a pause, which may have lasted longer than planned."""
        return time.monotonic() + ATTEMPT_MS_MIN / 1000 < self.deadline_s

    def _last_attempt_s(self) -> float:
        """The time that the last pause leaves."""
        return min(LAST_ATTEMPT_MS / 1000, self.timeout_s / 10)

    def next_pause_s(self) -> float:
        """The length of the pause that begins now."""
        least_s, self._least_ms = self._least_ms / 1000, 0
        pause_s = max(self._pause_ms / 1000, least_s) * _JITTER.uniform(0.75, 1.25)
        self._pause_ms = backoff(1, max(self._pause_ms, least_s * 1000), PAUSE_MS_MAX)
        return max(least_s, min(pause_s, self.deadline_s - time.monotonic() - self._last_attempt_s()))
