"""Requests that wait to be sent to a storage node, and the frames that they are sent in.

One caller at a time may add requests or take frames. A request whose caller has given up is not sent. A request may
already be on its way to another node under another number, so numbers are set only in the frame.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Container, Mapping

from flotta_proto.flotta.storage_pb2 import Operation, OperationFrame

UNSENT_BYTES_MAX = 64 << 20
FRAME_BYTES_MAX = 1 << 20  # a larger request gets a frame of its own


class Outgoing:
    """`awaited`: numbers of the requests that still have a caller."""

    def __init__(self, awaited: Container[int]) -> None:
        self._awaited = awaited
        self._waiting: deque[tuple[int, Operation, int]] = deque()
        self._bytes = 0

    def has_room(self, requests: Mapping[int, Operation]) -> bool:
        """False: others wait, and together they would exceed `UNSENT_BYTES_MAX`. Any thread may ask."""
        return not self._bytes or self._bytes + sum(map(Operation.ByteSize, requests.values())) <= UNSENT_BYTES_MAX

    def add(self, requests: Mapping[int, Operation]) -> None:
        """Queue requests under their numbers."""
        for number, request in requests.items():
            self._waiting.append((number, request, size := request.ByteSize()))
            self._bytes += size

    def take(self) -> bytes | None:
        """The next frame; None if nothing waits."""
        frame, total = OperationFrame(), 0
        while self._waiting and (not total or total + self._waiting[0][2] <= FRAME_BYTES_MAX):
            number, request, size = self._waiting.popleft()
            self._bytes -= size
            if number in self._awaited:
                frame.operations.append(request)
                frame.operations[-1].call = number
                total += size
        return frame.SerializeToString() if total else None
