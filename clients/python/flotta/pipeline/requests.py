"""Requests of a pipeline, and the queue of those that cannot be sent yet. Pure.

Invariant: each lane gets its turn, so a request does not wait until another lane is empty. Each table except `default`
has one lane for its single keys, batches and scans. All other requests have the lane of their method, so transactions
of all tables share one.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Iterator
from typing import Any

from flotta.pipeline.failures import PipelineRpcError

WAITING_MAX = 65_536
WAITING_BYTES_MAX = 64 << 20
Metadata = tuple[tuple[str, str], ...]


class OpenRequest:
    """A request until `reply` or `failure` is set, or its caller gives up."""

    __slots__ = (
        "deadline_s",
        "failure",
        "is_written",
        "lane",
        "message",
        "metadata",
        "method",
        "number",
        "parts",
        "reply",
        "waiter",
    )

    def __init__(self, method: str, message: bytes, deadline_s: float, metadata: Metadata = (), lane: str = "") -> None:
        self.number = 0  # set before the request is queued; no other request of the pipeline has it
        self.method = method
        self.message = message
        self.deadline_s = deadline_s
        self.metadata = metadata
        self.lane = lane or method
        self.is_written = False
        self.parts: list[bytes] | None = None  # the pieces of a long reply
        self.reply: bytes | None = None
        self.failure: PipelineRpcError | None = None
        self.waiter: Any = None  # wakes the caller

    @property
    def is_done(self) -> bool:
        return self.reply is not None or self.failure is not None


class WaitingRequests:
    def __init__(self) -> None:
        self._lanes: dict[str, OrderedDict[int, OpenRequest]] = {}
        self._turns: deque[str] = deque()
        self.count = 0
        self._bytes = 0

    def __iter__(self) -> Iterator[OpenRequest]:
        return (request for lane in self._lanes.values() for request in lane.values())

    def add(self, request: OpenRequest) -> bool:
        """Queue a request at the end of its lane. False: too much waits already."""
        size = len(request.message)
        if self.count >= WAITING_MAX or self._bytes + size > WAITING_BYTES_MAX:
            return False
        lane = self._lanes.get(request.lane)
        if lane is None:
            lane = self._lanes[request.lane] = OrderedDict()
            self._turns.append(request.lane)
        lane[request.number] = request
        self.count += 1
        self._bytes += size
        return True

    def take(self) -> OpenRequest:
        name = self._turns[0]
        lane = self._lanes[name]
        _, request = lane.popitem(last=False)
        if lane:
            self._turns.rotate(-1)
        else:
            del self._lanes[name]
            self._turns.popleft()
        self.count -= 1
        self._bytes -= len(request.message)
        return request

    def remove(self, request: OpenRequest) -> None:
        lane = self._lanes.get(request.lane)
        if lane is None or lane.pop(request.number, None) is None:
            return
        if not lane:
            del self._lanes[request.lane]
            self._turns.remove(request.lane)
        self.count -= 1
        self._bytes -= len(request.message)
