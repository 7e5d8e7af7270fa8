"""Replies that wait to be sent: a `Connection` for each link of a gateway, and for each gRPC stream of requests.

The native code sends its own replies to plain puts, and short ones to plain reads. Invariants:
- Replies give back what their requests took of the budget. They count in it themselves until they are sent or about to
  be, or their connection is gone.
- A frame has at most `FRAME_BYTES`, or one reply.
- A node that stops says so once on every connection, and accepts no new ones.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from typing import Final, Protocol

from flotta_consensus.tasks import wait_for_event
from flotta_proto.flotta.storage_pb2 import Operation, Reply, ReplyFrame

from flotta_storage.requests.budget import OVERHEAD_BYTES, Budget

UNSENT_BYTES_MAX: Final = 32 << 20  # unsent bytes of one connection; above that, nothing more is read from it
UNCOUNTED_BYTES: Final = 256 << 10  # unsent bytes of a link that do not count, because they are about to be written
FRAME_BYTES: Final = 1 << 20
JOINED_BYTES: Final = 128 << 10  # joining larger frames would cost more in copies than it saves in writes
STOPPING: Final = "the storage node is stopping"

Answer = Callable[[list[Reply], int], None]
"""Takes replies, and gives back the bytes that their requests took of the budget."""
NOT_CHARGED: Final = 0
"""The bytes of an `Answer` to requests that took nothing of the budget."""
Resubmit = Callable[[Sequence[Operation], Answer], None]
"""Routes requests again after they have waited."""


class Outbox:
    """Replies that are sent together."""

    def __init__(self) -> None:
        self._answers: dict[Answer, tuple[list[Reply], list[int]]] = {}

    def put(self, to: Answer, reply: Reply, size: int) -> None:
        pending = self._answers.get(to)
        if pending is None:
            pending = self._answers[to] = ([], [])
        batch, sizes = pending
        batch.append(reply)
        sizes.append(size)

    def send(self) -> None:
        answers, self._answers = self._answers, {}
        for answer, (batch, sizes) in answers.items():
            answer(batch, sum(sizes))


class FrameObserver(Protocol):
    """Counts the frames of requests and their replies."""

    def frame(self, requests: int) -> None: ...

    def counted(self, requests: int) -> None:
        """Note that `requests` of the next frame were already counted in an earlier frame."""

    def answered(self, replies: Sequence[Reply]) -> None: ...

    def done(self, requests: int) -> None:
        """The Raft host has answered `requests` with OK."""


class Connection:
    """The replies of one connection until they are sent. `wake` is called when there is something to take."""

    def __init__(self, budget: Budget, observer: FrameObserver, wake: Callable[[], object]) -> None:
        self._budget = budget
        self._observer = observer
        self._wake = wake
        self._replies: list[Reply] = []  # not taken yet
        self._reply_bytes = 0  # size of `_replies`
        self._frames: list[bytes] = []  # serialised frames of other replies
        self._frame_bytes = 0
        self._say_leaving = False
        self._closed = False
        self.answered = 0  # number of requests that have their reply
        self.unsent_bytes = 0

    def counted(self, requests: int) -> None:
        self._observer.counted(requests)

    def answer(self, replies: list[Reply], taken: int) -> None:
        """Implements `Answer`. Replies to a connection that is gone are dropped."""
        self._observer.answered(replies)
        if self._closed:
            self._budget.answered(len(replies), taken)
            return
        size = _bytes_of(replies)
        self._budget.answered(len(replies), taken, size)
        self.answered += len(replies)
        self._replies += replies
        self._reply_bytes += size
        self.unsent_bytes += size
        self._wake()

    def answer_frames(self, frames: Sequence[bytes], requests: int, taken: int = 0) -> None:
        """Take serialised replies to `requests`, which took `taken` bytes of the budget. Each frame has at most
        `FRAME_BYTES`, or one reply."""
        size = 0 if self._closed else sum(map(len, frames))
        self._budget.answered(requests, taken, size)
        if self._closed:
            return
        self.answered += requests
        self._frames += frames
        self._frame_bytes += size
        self.unsent_bytes += size
        self._wake()

    def take_serialised(self) -> bytes:
        """The next frame of serialised replies, to be `sent` or put back; empty if there is none."""
        end = size = 0
        for frame in self._frames:
            if end and size + len(frame) > JOINED_BYTES:
                break
            end += 1
            size += len(frame)
        taken, self._frames = self._frames[:end], self._frames[end:]
        self._frame_bytes -= size
        return taken[0] if len(taken) == 1 else b"".join(taken)

    def put_back_serialised(self, frame: bytes) -> None:
        self._frames.insert(0, frame)
        self._frame_bytes += len(frame)

    def take(self) -> ReplyFrame | None:
        """The next frame, which is then to be `sent` or `put_back`; None if there is none."""
        replies = self._replies
        size = self._reply_bytes
        if not replies and not self._say_leaving:
            return None
        end = len(replies)
        if size > FRAME_BYTES:
            end = size = 0
            for reply in replies:
                more = len(reply.value) + OVERHEAD_BYTES
                if end and size + more > FRAME_BYTES:
                    break
                end += 1
                size += more
        frame = ReplyFrame(replies=replies[:end], leaving=self._say_leaving)
        self._replies = replies[end:]
        self._reply_bytes -= size
        self._say_leaving = False
        return frame

    def put_back(self, frame: ReplyFrame) -> None:
        self._replies[:0] = frame.replies
        self._reply_bytes += _bytes_of(frame.replies)
        self._say_leaving = self._say_leaving or frame.leaving

    def sent(self, left: int = 0) -> None:
        """Everything that was taken is sent, except for at most `left` bytes."""
        size = self.unsent_bytes - self._reply_bytes - self._frame_bytes - left
        if size > 0:
            self.unsent_bytes -= size
            self._budget.sent(size)

    def leave(self) -> None:
        self._say_leaving = True
        self._wake()

    def close(self) -> None:
        """Drop all replies that are not sent: the connection is gone."""
        self._closed = True
        self._replies = []
        self._reply_bytes = 0
        self._frames = []
        self._frame_bytes = 0
        self.sent()


def is_disconnected(answer: Answer) -> bool:
    """Whether the replies would certainly be dropped."""
    connection = getattr(answer, "__self__", None)
    return isinstance(connection, Connection) and connection._closed


def is_backlogged(answer: Answer) -> bool:
    """Whether so many replies wait for the connection that no more requests are read from it."""
    connection = getattr(answer, "__self__", None)
    return isinstance(connection, Connection) and connection.unsent_bytes > UNSENT_BYTES_MAX


class Connections:
    """All open connections on which a storage node receives requests."""

    def __init__(self, budget: Budget, observer: FrameObserver) -> None:
        self._budget = budget
        self._observer = observer
        self._open: set[Connection] = set()
        self._gone = asyncio.Event()
        self.leaving = False  # True: the node stops, and those who call `open` must refuse new connections

    def __len__(self) -> int:
        return len(self._open)

    def open(self, wake: Callable[[], object]) -> Connection:
        connection = Connection(self._budget, self._observer, wake)
        self._open.add(connection)
        return connection

    def close(self, connection: Connection) -> None:
        connection.close()
        self._open.discard(connection)
        if not self._open:
            self._gone.set()

    async def leave(self, grace_ms: int) -> None:
        """Say on each connection that the node stops. Returns when all of them are closed, or after `grace_ms`."""
        self.leaving = True
        for connection in self._open:
            connection.leave()
        self._gone.clear()
        if self._open:
            await wait_for_event(self._gone, grace_ms / 1000)


def _bytes_of(replies: Iterable[Reply]) -> int:
    size = 0
    for reply in replies:
        size += len(reply.value) + OVERHEAD_BYTES
    return size
