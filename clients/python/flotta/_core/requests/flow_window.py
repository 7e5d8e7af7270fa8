"""The admission window of a flow: how many of its requests may be open before a new call has to wait. Pure.

Requests that queue, in the event loop or in the cluster, make every step of a call slow, until no call finishes. So a
slow answer sets the window to what the flow finishes within the tolerated delay (Little's law). The time in a user's
function never shrinks it, and neither does a request that a lost shard leaves unanswered.

A flow is a table and a kind of call. Its window starts at `USUAL_SIZE`, at `LONG_CALLS_SIZE` for transactions and jobs,
and at about `UPLOADS_BYTES` for large puts, which wait before they copy their values. It grows while calls wait and
answers are quick, and shrinks when the cluster refuses requests or they queue. While its requests get almost no
answers, as from an unavailable shard, it doubles every `WIDEN_S`.
"""

from __future__ import annotations

import math
from collections.abc import Hashable
from functools import lru_cache
from typing import NamedTuple

LATER_DELAY_S = 0.5  # tolerated for a request of a call that has begun, beyond the fastest of its flow
FIRST_DELAY_S = 2.0  # for a first request: a client that is short of CPU finishes more of those with a large window
WIDEN_S = 0.25  # between two calls of `FlowWindow.widen`
USUAL_SIZE = 1_000  # what a connection takes
MIN_SIZE = 64
MAX_SIZE = 4 * USUAL_SIZE  # a request spends several turns of the event loop outside of the connection
UPLOADS_SIZE = 16  # the smallest size for uploads, each of which holds several copies of its value
UPLOADS_BYTES = 16 << 20  # what a connection sends at a time
LONG_CALLS_SIZE = 128  # the first size for transactions and jobs, whose later requests multiply the load
LONG_CALLS_LATE_SHARE = 1 / 2
"""A waiting transaction or job is late after this share of its time, because it needs several round trips. If it began
later, it would use the client and the cluster, and still time out."""
GROWTH = 1 / 4  # for each quick answer; the delay that it causes shows only a round trip later
STALLED_SHARE = 1 / 8  # of the window; a flow with fewer answers in `WIDEN_S` is stalled

UPLOADS = "uploads"
COUNTS = "counts"
TRANSACTIONS = "transactions"
JOBS = "jobs"  # of producers and consumers


class FlowKey(NamedTuple):
    """The key of an admission flow: calls of one kind to one table. They wait for each other, and for no others."""

    table: str
    kind: str  # the path of the call's first request, or one of the names above
    upload_bytes: int = 0  # a power of two; uploads of similar sizes share a flow

    @property
    def has_long_calls(self) -> bool:
        """Whether a call usually has several requests."""
        return self.kind in (TRANSACTIONS, JOBS)


flow_key = lru_cache(maxsize=256)(FlowKey)  # waiting calls share one, which spares the garbage collector


def upload_flow(table: str, value_bytes: int) -> FlowKey:
    return FlowKey(table, UPLOADS, 1 << (value_bytes - 1).bit_length())


class BegunFlow(NamedTuple):
    """The flow of requests that continue a call.

    On a connection, the requests of calls that have begun queue apart from those of new calls.
    """

    key: Hashable  # a `FlowKey`, or the table of a call that has none
    path: str


begun_flow = lru_cache(maxsize=256)(BegunFlow)  # a lookup is cheaper than a new named tuple


class Sent(NamedTuple):
    """The start of a request."""

    at_s: float
    answers: int  # `FlowWindow.answers` at that time
    has_begun: bool  # its call had, before this request


class FlowWindow:
    """The admission window of a flow: how many of its requests may be open at once."""

    def __init__(self, key: FlowKey) -> None:
        self.size: float = _first_size(key)
        self.answers = 0
        self._min_size = min(self.size, MIN_SIZE)
        self._fastest_s = math.inf
        self._answers_then = 0  # at the last `widen`
        self._has_queued = False  # a request has, since then

    def note_answer(self, sent: Sent, now_s: float, *, is_full: bool) -> None:
        """Shrink the window after a slow answer, and grow it after a quick one.

        `is_full`: calls are waiting. Otherwise a quick answer says nothing about a larger window.
        """
        took_s = now_s - sent.at_s
        self.answers += 1
        self._fastest_s = min(self._fastest_s, took_s)
        tolerated_s = self._fastest_s + (LATER_DELAY_S if sent.has_begun else FIRST_DELAY_S)
        if took_s > tolerated_s:
            self._has_queued = True
            self._resize((self.answers - sent.answers) / took_s * tolerated_s)
        elif is_full:
            self._resize(self.size + GROWTH)

    def note_refusal(self) -> None:
        """The cluster is overloaded."""
        self._has_queued = True
        self._resize(self.size - 1)

    def widen(self) -> None:
        """Called periodically while calls wait. If few requests were answered and none has queued, the open ones may be
        waiting for a lock or a lost shard, and must not hold up the others."""
        is_stalled = not self._has_queued and self.answers - self._answers_then < self.size * STALLED_SHARE
        if is_stalled and self.size < USUAL_SIZE:
            self.size = min(USUAL_SIZE, 2 * self.size)
        self._answers_then = self.answers
        self._has_queued = False

    def _resize(self, size: float) -> None:
        self.size = max(self._min_size, min(size, MAX_SIZE))


def _first_size(key: FlowKey) -> int:
    if key.upload_bytes:
        return max(UPLOADS_SIZE, UPLOADS_BYTES // key.upload_bytes)
    return LONG_CALLS_SIZE if key.has_long_calls else USUAL_SIZE
