"""Links between gateways and storage nodes in the simulated cluster: both ends, with the frames of native links. A link
that breaks loses what was on it, in both directions.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from flotta_proto.flotta import storage_pb2 as pb
from flotta_runtime.links import LinkOwner
from flotta_sim.wires import REFUSED, End, Endpoint, Wires
from flotta_storage.requests.connection import Connections
from flotta_storage.serving.fast_path_reads import FastPathReads
from flotta_storage.serving.request_handler import RequestHandler

LINK = "link"
ACCEPTED = b"accepted"
PING_S, PINGS_UNTIL_SILENT = 0.25, 3  # as with the default `node_silence_ms`


class GatewayLink:
    """The storage node's end."""

    def __init__(
        self,
        end: End,
        handler: RequestHandler,
        connections: Connections,
        number: int,
        sort: Callable[[int, bytes], bytes],
        gets: FastPathReads,
    ) -> None:
        """`sort`: takes a frame first, and returns what of it is for the others."""
        self._end = end
        self._number = number
        self._handler = handler
        self._woken = False
        if connections.leaving:
            end.close()
            return
        self._sort = sort
        self._gets = gets
        end.on_message = self._frame
        self._connection = connections.open(self._wake)
        end.on_end = lambda reason: connections.close(self._connection)
        end.send(ACCEPTED)

    def _frame(self, data: bytes) -> None:
        if rest := self._sort(self._number, data):
            self.take(rest)

    def take(self, data: bytes) -> None:
        """Requests for the handler."""
        data = self._gets.take(data, self._connection)
        frame = pb.OperationFrame.FromString(data)
        self._handler.handle(frame.operations, self._connection.answer, self._number, frame.barriers)

    def _wake(self) -> None:
        """What was answered by the end of the turn leaves together."""
        if not self._woken and self._end.owner.loop is not None:
            self._woken = True
            self._end.owner.loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._woken = False
        while serialised := self._connection.take_serialised():
            self._end.send(serialised)
            self._connection.sent()
        while (frame := self._connection.take()) is not None:
            self._end.send(frame.SerializeToString())
            self._connection.sent()


class SimLinks:
    """The gateway's end; implements `flotta_runtime.links.LinkMaker`."""

    def __init__(self, wires: Wires, process: Endpoint) -> None:
        self._wires = wires
        self._process = process
        self._links: dict[int, _MadeLink] = {}
        self._number = 0
        self._ping()

    def _ping(self) -> None:
        """Models the native pings without sending packets, which would be most of all events."""
        reaches, own = self._wires.world.network.reaches, self._process.number
        for number, link in list(self._links.items()):
            if link.end is None:
                del self._links[number]
            elif link.is_up:
                node = link.end.peer.owner
                is_running = link.end.peer.open and (node.pauses_briefly or not node.paused)
                link.pinged(is_answered=is_running and reaches(own, node.number) and reaches(node.number, own))
        asyncio.get_running_loop().call_later(PING_S, self._ping)

    def connect(self, address: str, purpose: str, hello: bytes, owner: LinkOwner, timeout_ms: int) -> int:
        self._number += 1
        end = self._wires.connect(self._process, address, (LINK,))
        self._links[self._number] = _MadeLink(end, owner, timeout_ms)
        return self._number

    def wake(self, link: int) -> None:
        if link in self._links:
            self._links[link].wake()

    def close(self, link: int, reason: str) -> None:
        if link in self._links:
            self._links.pop(link).close(reason)


class _MadeLink:
    def __init__(self, end: End, owner: LinkOwner, timeout_ms: int) -> None:
        self.end: End | None = end  # while it is there
        self._owner = owner
        self._loop = asyncio.get_running_loop()
        self._woken = False
        self.is_up = False
        self._unanswered = 0
        self._late = self._loop.call_later(timeout_ms / 1000, self.close, f"no connection within {timeout_ms} ms")
        end.on_message, end.on_end = self._message, self._down

    def wake(self) -> None:
        if not self._woken and self.end is not None:
            self._woken = True
            self._loop.call_soon(self._flush)

    def pinged(self, *, is_answered: bool) -> None:
        was_silent = self._unanswered >= PINGS_UNTIL_SILENT
        self._unanswered = 0 if is_answered else self._unanswered + 1
        if was_silent != (self._unanswered >= PINGS_UNTIL_SILENT):
            self._owner.set_silent(not was_silent)

    def close(self, reason: str) -> None:
        if self.end is not None:
            self.end.close()
            self._down(reason)

    def _flush(self) -> None:
        self._woken = False
        while self.end is not None and (frame := self._owner.next_frame()):
            self.end.send(frame)

    def _message(self, data: bytes) -> None:
        if data == ACCEPTED:
            self._late.cancel()
            self.is_up = True
            self._owner.up(b"")
        else:
            self.pinged(is_answered=True)
            self._owner.frame(data)

    def _down(self, reason: str) -> None:
        self._late.cancel()
        self.end = None
        self._owner.down("the connection was refused" if reason == REFUSED else reason)
