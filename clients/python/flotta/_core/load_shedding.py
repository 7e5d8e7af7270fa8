"""Client-side load shedding, with an adaptive concurrency limit. Pure.

If calls keep arriving faster than the cluster serves them, each waits until its time is nearly over, and the cluster
works only for calls that then time out. A call with several requests, such as a transaction, wastes the earlier ones
too. Only the client knows where a call begins, so it refuses the excess there.

Invariants:
- Nothing is refused until one call has run out of time while others succeeded slowly. A burst that fits in its timeout
  lacks the first sign, and an outage the second.
- Only the first request of a call is refused.
- Threads share this without a lock: a race can only blur a measurement.
"""

from __future__ import annotations

import math
from collections.abc import Hashable

OPEN_MIN = 32  # so many open requests are always allowed
LIMITERS_MAX = 1_024
# These are multiples of a call's timeout.
_LATE = 7 / 8  # a call that fails at this age has run out of time
_SLOW = 1 / 2  # the age of a slow success, and how long it counts as a sign
_TARGET = 1 / 8  # the latency of one request under the limit
_QUEUED = 1 / 32  # a success at this age shows that requests still queue
_RECOVERY = 4  # without such a success; the cluster may first have to finish requests that have timed out


class Limiter:
    """For the calls of one kind. The caller keeps their requests in `open`."""

    def __init__(self) -> None:
        self.open: set[object] = set()
        self.is_shedding = False
        self._slow_s = -math.inf
        self._queued_s = -math.inf
        self._needed_s = -math.inf  # the last refusal, or the start of shedding
        self._refused_s = -math.inf
        self._rate = 0.0  # successful requests per second
        self._successes = 0
        self._counted_since_s = -math.inf

    def admits(self, timeout_s: float, now_s: float) -> bool:
        """Whether a new call may begin. The limit follows from Little's law."""
        has_drained = not self.open and now_s - self._refused_s > timeout_s * _QUEUED
        if has_drained or now_s - self._needed_s > timeout_s or now_s - self._queued_s > timeout_s * _RECOVERY:
            self.is_shedding = False
        if not self.is_shedding or len(self.open) < max(OPEN_MIN, self._rate * timeout_s * _TARGET):
            return True
        self._refused_s = self._needed_s = now_s
        return False

    def record(self, age_s: float, timeout_s: float, now_s: float, *, is_served: bool) -> None:
        """A request has ended, at this age of its call. Needed only while shedding, or with `OPEN_MIN` open ones."""
        if is_served:
            self._count_success(timeout_s, now_s)
            if age_s > timeout_s * _QUEUED:
                self._queued_s = now_s
            if age_s > timeout_s * _SLOW:
                self._slow_s = now_s
        elif age_s > timeout_s * _LATE and not self.is_shedding and now_s - self._slow_s < timeout_s * _SLOW:
            self._needed_s = now_s
            self.is_shedding = True

    def _count_success(self, timeout_s: float, now_s: float) -> None:
        self._successes += 1
        elapsed_s = now_s - self._counted_since_s
        if elapsed_s > timeout_s * _TARGET:
            self._rate = (self._rate + self._successes / elapsed_s) / 2
            self._successes = 0
            self._counted_since_s = now_s


class Limiters(dict[Hashable, Limiter]):
    """By kind of call: the method and table of its first request. So a flood of one kind refuses no other."""

    def __missing__(self, kind: Hashable) -> Limiter:
        if len(self) >= LIMITERS_MAX:
            self.clear()
        return self.setdefault(kind, Limiter())


class Admission:
    """Shared by all requests of one call."""

    limiter: Limiter | None = None  # set by the first request
    continues = False  # the call continues earlier work, such as a scan, so it is never refused
