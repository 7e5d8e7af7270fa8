"""Client-side load shedding, with an adaptive concurrency limit. Pure.

If calls keep arriving faster than the cluster serves them, each waits until its time is nearly over, and the cluster
works only for calls that then time out. A call with several requests, such as a transaction, wastes the earlier ones
too. Only the client knows where a call begins, so it refuses the excess there.

Invariants:
- Nothing is refused until one call has run out of time while others succeeded slowly. A burst that fits in its timeout
  lacks the first sign, and an outage the second.
- Only the first request of a call is refused, and only before it is sent. `ends_count` is the exception.
- Threads share this without a lock: a race can only blur a measurement.
"""

from __future__ import annotations

import math
from collections.abc import Hashable
from typing import Protocol

OPEN_MIN = 32  # so many open requests are always allowed
LIMITERS_MAX = 1_024
# These are multiples of a call's timeout.
_LATE = 7 / 8  # a call that fails at this age has run out of time
_SLOW = 1 / 4  # a success at this age lowers the limit
_FAST = 1 / 10  # the limit rises while all successes are younger
_INTERVAL = 1 / 16  # between changes of the limit
_RECOVERY = 4  # shedding outlasts the last success, because the cluster may still work on requests that timed out


class OpenRequest(Protocol):
    deadline_s: float
    is_shed: bool  # has no effect once the request is sent


class Limiter:
    """For the calls of one kind. The caller keeps their requests in `open`."""

    def __init__(self) -> None:
        self.open: dict[OpenRequest, bool] = {}  # whether each may be refused
        self.is_shedding = False
        self._limit: float = OPEN_MIN
        self._began_s = -math.inf  # of shedding
        self._adjusted_s = -math.inf
        self._age_max_s = 0.0  # of the successes since then
        # When each of these last happened.
        self._served_s = -math.inf
        self._slow_s = -math.inf
        self._refused_s = -math.inf

    def admits(self, timeout_s: float, now_s: float) -> bool:
        """Whether a new call may begin."""
        has_drained = not self.open and now_s - self._refused_s > timeout_s * _SLOW
        is_needless = now_s - max(self._began_s, self._refused_s) > timeout_s
        if has_drained or is_needless or now_s - self._served_s > timeout_s * _RECOVERY:
            self.is_shedding = False
        if not self.is_shedding or len(self.open) < self._limit:
            return True
        self._refused_s = now_s
        return False

    def record(self, age_s: float, timeout_s: float, now_s: float, *, is_served: bool) -> None:
        """A request has ended, at this age of its call. Needed only while shedding, or with `OPEN_MIN` open ones."""
        if is_served:
            self._served_s = now_s
            if age_s > self._age_max_s:
                self._age_max_s = age_s
            if age_s > timeout_s * _SLOW:
                self._slow_s = now_s
            if now_s - self._adjusted_s > timeout_s * _INTERVAL:
                self._adjust_limit(timeout_s, now_s)
        elif age_s > timeout_s * _LATE and not self.is_shedding and now_s - self._slow_s < timeout_s:
            self._began_s = now_s
            self._limit = OPEN_MIN
            self.is_shedding = True
            self._shed_backlog(now_s + timeout_s * (1 - _FAST))

    def ends_count(self, age_s: float, page_s: float, timeout_s: float, now_s: float) -> bool:
        """Whether an unfinished count, whose last page took `page_s`, has run out of time. Each page has its own
        timeout, and busy nodes make pages smaller. So without this, ever more counts would run, and none would end.
        A single burst of long counts may finish, so one ends only while new ones arrive and are refused."""
        was_cut_short = page_s > timeout_s * _LATE  # the next page would show the overload only a timeout later
        is_overdue = age_s > timeout_s and page_s > timeout_s * _SLOW
        is_late = (was_cut_short or is_overdue) and len(self.open) > OPEN_MIN
        if is_late:
            self.record(age_s, timeout_s, now_s, is_served=False)
        return is_late and now_s - self._refused_s < timeout_s

    def _shed_backlog(self, due_s: float) -> None:
        """Otherwise, for one more timeout, each request would be sent just before its deadline."""
        for request, may_refuse in self.open.copy().items():
            if may_refuse and request.deadline_s < due_s:
                request.is_shed = True

    def _adjust_limit(self, timeout_s: float, now_s: float) -> None:
        """Only successes count, so the limit outgrows the calls that wait for a lost shard."""
        if self._age_max_s > timeout_s * _SLOW:
            self._limit = max(OPEN_MIN, self._limit * 0.75)
        elif self._age_max_s < timeout_s * _FAST and self._refused_s >= self._adjusted_s:
            self._limit *= 3 if self._age_max_s < timeout_s * _FAST / 3 else 1.5
        self._age_max_s = 0.0
        self._adjusted_s = now_s


class Limiters(dict[Hashable, Limiter]):
    """By kind of call, so that a flood of one kind refuses no other."""

    def of(self, method: str, table: str, timeout_s: float) -> Limiter:
        """For a call's first request. Timeouts count by powers of two: a short one can expire without any overload."""
        _, magnitude = math.frexp(timeout_s)
        return self[method, table, magnitude]

    def __missing__(self, kind: Hashable) -> Limiter:
        if len(self) >= LIMITERS_MAX:
            self.clear()
        return self.setdefault(kind, Limiter())


class CallAdmission:
    """Shared by all requests of one call."""

    limiter: Limiter | None = None  # set by the first request
    continues = False  # the call continues earlier work, such as a scan, so it is never refused
