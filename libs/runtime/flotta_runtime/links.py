"""The native links of a process on its event loop: one reader for all links, and one call for all frames that Python
sends. The native code itself sends and takes some frames, such as those of Raft.

Incoming links have a purpose. The acceptor of a purpose answers each HELLO with `accept` or `refuse`. An accepted link,
and a link made with `connect`, has an owner, which gets its events in order.

Invariants:
- Everything that arrived is handled within one turn (`turns.py`), unless an `Interceptor` takes it before. After the
  turn, owners are asked for their frames, and all frames leave in one call per round.
- `down` is the last event of an owner and comes exactly once, whatever ended the link, except for `shut_down`.
- A peer can end only its own link: an error of an owner while it handles a frame closes that link.
- A process that never had a link exits if a peer answers in another protocol for `NOT_SPOKEN_SECONDS`: its cluster was
  probably not prepared for this release.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Protocol

import flotta_native
from flotta_proto.flotta import link_pb2
from google.protobuf.message import DecodeError

from flotta_runtime.errors import StartupError
from flotta_runtime.rpc.turns import Turns
from flotta_runtime.tls.certificate_dates import with_readable_date

LINK_NOT_SPOKEN = flotta_native.LINK_NOT_SPOKEN
"""Reason of LINK_DOWN when the peer answered in another protocol. Owners get `links_missing_text` instead."""
NOT_SPOKEN_SECONDS = 5.0
"""Time in which a peer that is being upgraded may be replaced."""
UNREACHABLE_SECONDS = 8.0
"""How long a failed or lost link is reported. An owner that still needs the peer retries sooner."""


def links_missing_text(address: str) -> str:
    return (
        f"{address} does not support links. If it requires TLS, set tls_ca_file here, and a tls_mode other than allow"
    )


class LinkMaker(Protocol):
    """The part of `Links` that makes links; the simulator has its own."""

    def connect(self, address: str, purpose: str, hello: bytes, owner: LinkOwner, timeout_ms: int) -> int: ...

    def wake(self, link: int) -> None: ...

    def close(self, link: int, reason: str) -> None: ...


class LinkOwner(Protocol):
    """Gets the events of a link. All methods are called on the event loop, inside a turn. An owner of links
    that came in can inherit `up`, and one that sends nothing `next_frame` and `not_taken`."""

    def up(self, greeting: bytes) -> None:
        """The peer accepted the link. Only for links made with `connect`."""
        raise RuntimeError("this link came in, it was not made here")

    def frame(self, data: bytes) -> None:
        """The peer sent a frame."""
        ...

    def set_silent(self, is_silent: bool) -> None:
        """The peer has stopped answering pings, or answers again. Only in a process with `suspect_ms`."""
        raise RuntimeError("silence is not reported for this link")

    def down(self, reason: str) -> None:
        """The link ended or could not be made. `reason` is the peer's own text if it refused."""
        ...

    def next_frame(self) -> bytes:
        """The next frame to send. Called after `wake` until it returns an empty one."""
        return b""

    def not_taken(self) -> None:
        """The last frame was not sent: the link is not up, its queue is full, or the frame is too long. `next_frame` is
        not called again before the next `wake`."""
        raise RuntimeError("nothing is sent on this link")


Acceptor = Callable[[int, bytes, Any], None]
"""(link, hello, peer as the native code knows it). Calls `accept` or `refuse`, now or later."""

TakeEvents = Callable[[Sequence[tuple[int, int, Any]], Sequence[tuple[int, BaseException]]], None]
"""Takes events of the hub, and the errors of frames that could not be handled, each with its link."""
Interceptor = Callable[[flotta_native.LinkHub, TakeEvents], None]
"""Polls the hub, and passes on what it does not handle itself."""


def hello_of(metadata: tuple[tuple[str, str], ...]) -> bytes:
    """The metadata of a call, as the first message of a link."""
    return link_pb2.Hello(metadata=dict(metadata)).SerializeToString()


def metadata_of(hello: bytes) -> dict[str, str]:
    """The inverse of `hello_of`. Raises ValueError for other bytes."""
    try:
        return dict(link_pb2.Hello.FromString(hello).metadata)
    except DecodeError as error:
        raise ValueError("the greeting cannot be read") from error


def open_links(
    turns: Turns,
    *,
    unsent_bytes_max: int,
    keepalive_ms: int,
    tls: flotta_native.ClientTls | None,
    report: Callable[[str], None],
    suspect_ms: int | None = None,
) -> Links:
    """The links of a service. `unsent_bytes_max` applies to each link. A silent peer is pinged after `keepalive_ms`,
    and given up after as long again. Silence does not count while this side reads nothing. With `suspect_ms`, pings
    begin earlier, and the owner learns of so much silence."""
    hub = flotta_native.LinkHub(
        unsent_bytes_max=unsent_bytes_max,
        keepalive_ms=keepalive_ms,
        keepalive_timeout_ms=keepalive_ms,
        suspect_ms=suspect_ms,
    )
    return Links(hub, turns, tls=tls, report=report)


class Links:
    """The native links of a process. See the module. `run` is its only task. `tls` is for links made with `connect`."""

    def __init__(
        self,
        hub: flotta_native.LinkHub,
        turns: Turns,
        *,
        tls: flotta_native.ClientTls | None = None,
        report: Callable[[str], None] = lambda text: None,
    ) -> None:
        self.hub = hub
        self._tls = tls
        self._turns = turns
        self._report = report
        self._acceptors: dict[str, Acceptor] = {}
        self._owners: dict[int, LinkOwner] = {}
        self._refusals: dict[int, str] = {}
        self._pending: set[int] = set()  # links whose HELLO is not answered yet
        self._awake: dict[int, None] = {}
        self._addresses: dict[int, str] = {}  # addresses of links that are being made
        self._has_linked = False
        self._connected: dict[int, str] = {}  # addresses of links that were made here
        self._failures: dict[str, tuple[float, bool]] = {}  # by address: the time, and whether the link had been up
        self._not_spoken_s: dict[str, float] = {}  # since when an address has answered in another protocol
        self._failure: asyncio.Future[None] | None = None
        self._poll: Callable[[], None] = self._poll_hub

    async def run(self) -> None:
        """Handle events until cancelled. Raises StartupError in a cluster without links, and any error of the native
        code or of `LinkOwner.down`."""
        loop = asyncio.get_running_loop()
        self._failure = failure = loop.create_future()
        descriptor = self.hub.notify_fd()
        loop.add_reader(descriptor, self._poll)
        try:
            self._poll()
            await failure
        finally:
            loop.remove_reader(descriptor)
            self._failure = None

    def intercept(self, interceptor: Interceptor) -> None:
        """Let native code poll the hub. A wake-up whose events it handles alone then runs no Python code."""
        self._poll = partial(interceptor, self.hub, self._take_events)
        if self._failure is not None:
            asyncio.get_running_loop().add_reader(self.hub.notify_fd(), self._poll)

    def serve(self, purpose: str, acceptor: Acceptor) -> None:
        self._acceptors[purpose] = acceptor

    def connect(self, address: str, purpose: str, hello: bytes, owner: LinkOwner, timeout_ms: int) -> int:
        """Make a link. Its owner gets `up` or `down` later."""
        link = self.hub.connect(address, purpose, hello, timeout_ms=timeout_ms, tls=self._tls)
        self._owners[link] = owner
        self._addresses[link] = address
        return link

    def accept(self, link: int, greeting: bytes, owner: LinkOwner) -> bool:
        """False if the link is known to have ended; then it gets no owner."""
        if link not in self._pending:
            return False
        self.hub.accept(link, greeting)
        self._adopt(link, owner)
        return True

    def accept_raft(self, link: int, greeting: bytes, node_num: int, owner: LinkOwner) -> bool:
        """Like `accept`, for a link whose Raft frames go to the attached host. Raises RuntimeError without one."""
        if link not in self._pending:
            return False
        self.hub.accept_raft(link, greeting, node_num)
        self._adopt(link, owner)
        return True

    def _adopt(self, link: int, owner: LinkOwner) -> None:
        self._has_linked = True
        self._pending.discard(link)
        self._owners[link] = owner

    def refuse(self, link: int, reason: str) -> None:
        if link in self._pending:
            self._pending.discard(link)
            self.hub.refuse(link, reason)

    def wake(self, link: int) -> None:
        """The owner of this link has frames to send."""
        if not self._awake:
            self._turns.at_end(self._flush)
        self._awake[link] = None

    def close(self, link: int, reason: str) -> None:
        """Write the frames that `next_frame` has returned by now, for at most `keepalive_ms`, then end the link. Its
        owner gets `down` later."""
        self.hub.close(link, reason)

    def unreachable(self) -> list[str]:
        """The addresses at which the last attempt to connect got no answer, or a link was lost lately. Reconnecting
        does not clear a loss, because a path that drops only large packets lets every handshake through."""
        oldest_s = asyncio.get_running_loop().time() - UNREACHABLE_SECONDS
        self._failures = {address: last for address, last in self._failures.items() if last[0] > oldest_s}
        return list(self._failures)

    def shut_down(self) -> None:
        """End all links at once, without further events."""
        self.hub.shut_down()

    def __len__(self) -> int:
        return len(self._owners)

    def _poll_hub(self) -> None:
        try:
            events = self.hub.poll()
        except BaseException as error:
            self._fail(error)
        else:
            self._take_events(events, ())

    def _take_events(self, events: Sequence[tuple[int, int, Any]], errors: Sequence[tuple[int, BaseException]]) -> None:
        try:
            with self._turns:
                for link, failure in errors:
                    if not isinstance(failure, Exception):
                        raise failure
                    self._close_failed(link, failure)
                for kind, link, data in events:
                    self._take(kind, link, data)
        except BaseException as error:
            self._fail(error)

    def _fail(self, error: BaseException) -> None:
        """End `run` with this error."""
        if self._failure is None or self._failure.done():
            raise error
        self._failure.set_exception(error)

    def _take(self, kind: int, link: int, data: Any) -> None:
        if kind == flotta_native.LINK_FRAME:
            if (owner := self._owners.get(link)) is not None:
                self._guard(link, owner.frame, data)
        elif kind == flotta_native.LINK_HELLO:
            self._hello(link, *data)
        elif kind == flotta_native.LINK_UP:
            self._has_linked = True
            address = self._connected[link] = self._addresses.pop(link, "")
            _, was_up = self._failures.get(address, (0, False))
            if not was_up:
                self._failures.pop(address, None)
            if (owner := self._owners.get(link)) is not None:
                self._guard(link, owner.up, data)
        elif kind == flotta_native.LINK_SILENT:
            if (owner := self._owners.get(link)) is not None:
                self._guard(link, owner.set_silent, data)
        elif kind == flotta_native.LINK_REFUSED:
            self._refusals[link] = data
        elif kind == flotta_native.LINK_DOWN:
            self._pending.discard(link)
            self._awake.pop(link, None)
            address = self._addresses.pop(link, "")
            lost = self._connected.pop(link, "")
            if link in self._refusals:  # the peer has answered
                self._failures.pop(address, None)
            elif address or lost:
                self._failures[address or lost] = asyncio.get_running_loop().time(), bool(lost)
            reason = with_readable_date(self._refusals.pop(link, data))
            if reason == LINK_NOT_SPOKEN:
                reason = links_missing_text(address)
                self._check_spoken(address)
            else:
                self._not_spoken_s.pop(address, None)
            if (owner := self._owners.pop(link, None)) is not None:
                owner.down(reason)

    def _check_spoken(self, address: str) -> None:
        """Raises StartupError if no link was ever made and this peer has spoken no links for `NOT_SPOKEN_SECONDS`."""
        now_s = asyncio.get_running_loop().time()
        since_s = self._not_spoken_s.setdefault(address, now_s)
        if not self._has_linked and now_s - since_s >= NOT_SPOKEN_SECONDS:
            raise StartupError(links_missing_text(address))

    def _hello(self, link: int, purpose: str, hello: bytes, peer: Any) -> None:
        self._pending.add(link)
        acceptor = self._acceptors.get(purpose)
        if acceptor is None:
            self.refuse(link, f"this process accepts no links for {purpose[:40]!r}")
        else:
            self._guard(link, acceptor, link, hello, peer)

    def _guard(self, link: int, action: Callable[..., None], *arguments: Any) -> None:
        try:
            action(*arguments)
        except Exception as error:
            self._close_failed(link, error)

    def _close_failed(self, link: int, error: Exception) -> None:
        reason = f"{type(error).__name__}: {error}"
        self._report(f"a link was closed because its message could not be handled: {reason}")
        self.hub.close(link, reason)

    def _flush(self) -> None:
        awake, self._awake = self._awake, {}
        while awake:
            frames = []
            for link in awake:
                owner = self._owners.get(link)
                frame = owner.next_frame() if owner is not None else b""
                if frame:
                    frames.append((link, frame))
            awake = dict.fromkeys(link for link, _ in frames)
            if not frames:
                return
            for link in self.hub.send_many(frames):
                awake.pop(link, None)
                owner = self._owners.get(link)
                if owner is not None:
                    owner.not_taken()
