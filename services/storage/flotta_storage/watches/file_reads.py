"""Queues the requests whose next changes are only in history files, and reads for one of them at a time.

Invariant: a request for a shard's revision is answered only after all `strong` requests that were queued before it have
left the queue. The archive concludes from that answer that its other requests at this node wait because nothing has
changed.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

from flotta_proto.flotta.storage_pb2 import Operation

from flotta_storage.core.noted_changes import HistorySplits
from flotta_storage.core.shard_state import ShardState
from flotta_storage.history.files import ReplicaFiles
from flotta_storage.history.segments import SegmentPart
from flotta_storage.requests import replies
from flotta_storage.requests.connection import NOT_CHARGED, Answer
from flotta_storage.watches.change_messages import BYTES_MAX, changes_after

QUEUED_MAX: Final = 10_000
READ_BYTES_MIN: Final = 64 << 10


class FilePage(NamedTuple):
    """Changes from files, as a serialised `ShardChanges`."""

    changes: bytes
    upto: int
    shard_count: int  # of the shard at these changes
    split: HistorySplits | None  # at the revision after `upto`


class Poll:
    """A long poll for a shard's changes.

    `seen`: up to this revision there is nothing to return. `page`: what follows it.
    """

    __slots__ = ("answer", "page", "request", "seen", "until_ms")

    def __init__(self, request: Operation, answer: Answer, until_ms: int) -> None:
        self.request = request
        self.answer = answer
        self.until_ms = until_ms
        self.seen = request.changes.after
        self.page: FilePage | None = None


class FileReads:
    """The queue of long polls that must read history files.

    `source` returns the files that a request needs next and its shard's record, or None if it needs no files.
    `resume` gets each request that leaves the queue without an answer.
    """

    def __init__(
        self, source: Callable[[Poll], tuple[ReplicaFiles, ShardState] | None], resume: Callable[[Poll], None]
    ) -> None:
        self._source = source
        self._resume = resume
        self.queue: dict[Poll, None] = {}
        self._is_reading = False

    def take(self, poll: Poll) -> bool:
        """Take over a request if it has to wait for files. Returns whether it does."""
        if poll.request.changes.HasField("after"):
            must_wait = self._source(poll) is not None
        else:
            must_wait = any(queued.request.changes.strong for queued in self.queue)
        if must_wait and len(self.queue) >= QUEUED_MAX:
            poll.answer([replies.rate_limited(poll.request)], NOT_CHARGED)
        elif must_wait:
            self.queue[poll] = None
            self._read_next()
        return must_wait

    def fail(self, poll: Poll, reason: str) -> None:
        del self.queue[poll]
        poll.answer([replies.unavailable(poll.request, reason)], NOT_CHARGED)

    def _read_next(self) -> None:
        while self.queue and not self._is_reading:
            poll = next(iter(self.queue))
            source = self._source(poll) if poll.request.changes.HasField("after") else None
            if source is None:
                del self.queue[poll]
                self._resume(poll)
            else:
                files, state = source
                self._is_reading = True
                bytes_min = max(min(poll.request.changes.bytes_max, BYTES_MAX), READ_BYTES_MIN)
                files.read(poll.seen, bytes_min, partial(self._finish, poll, state))

    def _finish(self, poll: Poll, state: ShardState, part: SegmentPart | OSError | None) -> None:
        self._is_reading = False
        if poll in self.queue and isinstance(part, OSError):
            self.fail(poll, f"the history files of {poll.request.shard_id} cannot be read: {part.strerror}")
        elif poll in self.queue and isinstance(part, SegmentPart):
            wanted = poll.request.changes
            former = replace(state, shard_count=part.shard_count)
            changes, last = changes_after(part.records, poll.seen, former, wanted)
            if changes or part.split or part.shard_count != wanted.shard_count:
                poll.page = FilePage(changes, last or part.upto, part.shard_count, None if last else part.split)
            else:  # readers take an answer without changes to mean that they have caught up
                poll.seen = part.upto
        self._read_next()
