"""Request ids: the cluster applies a write with such an id at most once, however often it is retried.

An id contains the time of the first attempt, and a shard refuses ids that are too far from its own time. The clock of
this machine may be wrong, so the client uses the cluster's time, which it learns from responses to writes. Before the
first one it uses its own clock.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator

from flotta_proto.flotta.txn_pb2 import CallResponse, CommitResponse, CrossShardResponse
from flotta_proto.kvdb import gateway_pb2 as pb
from flotta_runtime.clock import SYSTEM_CLOCK, Clock

WriteResponse = pb.PutResponse | pb.DeleteResponse | CommitResponse | CrossShardResponse | CallResponse

APART_MS = 60_000  # shards accept ids that are less than this ahead of their own time, or nine minutes behind it
REMEMBERED_MS = 480_000
"""How long the cluster certainly remembers an id. It keeps them for ten minutes."""
TIMED = re.compile(r"flotta:[0-9]{1,16}:")
"""The beginning of an id that contains its time."""


class WriteIds:
    """Makes the request ids of one client's writes. Safe for threads."""

    def __init__(self, clock: Clock = SYSTEM_CLOCK) -> None:
        self._clock = clock
        self._known: tuple[int, str] | None = None
        """The cluster's clock minus ours, in ms, and its source: "t", any response; "s", a shard that refused an id.
        Ids contain this letter, or "s" before the first response. Shards ignore it."""
        self._random: tuple[object, Iterator[str]] = None, iter(())

    def __reduce__(self) -> tuple[type[WriteIds], tuple[()]]:
        """Clocks differ between machines, so a pickled client learns the time again."""
        return WriteIds, ()

    def now_ms(self) -> int:
        """An estimate of the cluster's time."""
        return self._clock.wall_ms() if self._known is None else self._clock.elapsed_ms() + self._known[0]

    def new(self) -> str:
        if self._known is None:
            now_ms = self._clock.wall_ms()
            kind = "s"
        else:
            ahead_ms, kind = self._known
            now_ms = self._clock.elapsed_ms() + ahead_ms
        # `urandom` releases the GIL, which costs a thread switch, so one read serves several ids. It counts only in
        # this process and for 16 ms, so neither a fork nor a restored snapshot of a machine repeats an id.
        (read_for, parts) = self._random
        now = (os.getpid(), now_ms >> 4)
        while read_for != now or not (part := next(parts, "")):
            read_for, parts = self._random = now, iter(os.urandom(12 * 32).hex(" ", 12).split())
        return f"flotta:{now_ms}:{kind}{part}"

    def heard(self, response: WriteResponse) -> None:
        """Learn the cluster's time from a response. After a shard has refused an id for its time, the time of that
        shard counts, until the cluster's time is near it."""
        time_ms = response.time_ms
        known = self._known
        if not time_ms:
            return  # as in a gateway's own refusal
        ahead_ms = time_ms - self._clock.elapsed_ms()
        if response.untimely:
            self._known = ahead_ms, "s"
        elif known is None or known[1] == "t" or abs(ahead_ms - known[0]) < APART_MS:
            self._known = ahead_ms, "t"
