"""Reliable, ordered connections over the virtual network, until they break.

A lost message is sent again for a while, as TCP does. Then the sender's end breaks, and the other end once its own
pings stay unanswered. A process that dies resets its connections. A machine that loses power sends nothing, and its
peers notice by themselves.

Invariants: the messages to an end arrive in order and once, or not at all. An end is notified at most once that it has
ended, and gets nothing after that.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

from flotta_sim.clock import US_PER_MS
from flotta_sim.loop import SimLoop
from flotta_sim.world import World

RESEND_US = 150 * US_PER_MS
GIVE_UP_US = 2_500 * US_PER_MS
UNANSWERED_US = 4_000 * US_PER_MS
"""After this time an end notices that the other one has given up, or that its machine has lost power."""
REFUSED = "refused"
SILENT = "silent"
RESET = "reset"


class Endpoint(Protocol):
    """A process that others can connect to. `loop` is None while it is dead."""

    number: int
    loop: SimLoop | None
    ends: dict[End, None]
    powered: bool

    def accept(self, end: End, greeting: Any) -> None:
        """A process has connected. Runs in the accepting process."""


class End:
    """One side of a connection. `on_message` and `on_end` run as callbacks of the process's event loop."""

    def __init__(self, wires: Wires, owner: Endpoint, far: int) -> None:
        self._wires = wires
        self.owner = owner
        self.far = far
        self.peer: End | None = None
        self.open = True
        self.on_message: Callable[[Any], None] = lambda message: None
        self.on_end: Callable[[str], None] = lambda reason: None
        self._loop = owner.loop
        self._sent = 0
        self._taken = 0
        self._early: dict[int, Callable[[], None]] = {}
        owner.ends[self] = None

    def send(self, message: Any) -> None:
        """Messages are dropped before the other process has accepted the connection, and after it has ended."""
        if self.open and self.peer is not None:
            peer = self.peer
            number = self._sent
            self._sent += 1
            self._wires.carry(self, peer, lambda: peer.arrived(number, lambda: peer.on_message(message)))

    def close(self) -> None:
        """Close the connection. Messages on their way still arrive, but a lost one is not sent again. Then the peer
        does not learn of the close either."""
        if self.open:
            self._leave()
            if self.peer is not None:
                peer = self.peer
                number = self._sent
                self._wires.carry(self, peer, lambda: peer.arrived(number, lambda: peer.broken("closed")), closed=True)

    def arrived(self, number: int, action: Callable[[], None]) -> None:
        """A message has come from the network, possibly out of order or repeated."""
        if not self.open or number < self._taken:
            return
        self._early[number] = action
        while self._taken in self._early:
            self._soon(self._early.pop(self._taken))
            self._taken += 1

    def broken(self, reason: str) -> None:
        """The connection has ended: notify its user."""
        if self.open:
            self._leave()
            if self._loop is not None and not self._loop.killed:
                self._loop.call_soon(self.on_end, reason)

    def given_up(self) -> None:
        """The messages were not acknowledged, so this end breaks. The other side notices later."""
        self.broken(SILENT)
        self._wires.world.scheduler.after(UNANSWERED_US, self.missed)

    def missed(self) -> None:
        """The other side notices that it gets no response."""
        if self.peer is not None:
            self.peer.broken(SILENT)

    def abandoned(self, *, silently: bool) -> None:
        """The process is dead. `silently`: its machine has lost power, so the peer gets no reset."""
        self._leave()
        peer = self.peer
        if peer is None:
            return
        if silently:
            self._wires.world.scheduler.after(UNANSWERED_US, lambda: peer.broken(SILENT))
        else:
            self._wires.carry(self, peer, lambda: peer.broken(RESET), closed=True)

    def _leave(self) -> None:
        self.open = False
        self.owner.ends.pop(self, None)

    def _soon(self, action: Callable[[], None]) -> None:
        def run() -> None:
            if self.open:
                action()

        if self._loop is not None:
            self._loop.call_soon(run)


class Wires:
    """Makes connections and carries their messages. `endpoints` has the process at each address."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.endpoints: dict[str, Endpoint] = {}

    def connect(self, owner: Endpoint, address: str, greeting: Any) -> End:
        """Open a connection, and give `greeting` to the process that accepts it. If nothing is listening, the returned
        end breaks, unless the refusal is lost (`carry_back`)."""
        target = self.endpoints.get(address)
        end = End(self, owner, target.number if target is not None else 0)
        if target is None:
            self.world.scheduler.after(GIVE_UP_US, lambda: end.broken(SILENT))
            return end
        other = target

        def arrive() -> None:
            if other.loop is None:
                if other.powered:
                    self.carry_back(other.number, end)
                else:
                    self.world.scheduler.after(GIVE_UP_US, lambda: end.broken(SILENT))
                return
            if end.peer is None and end.open:
                accepted = End(self, other, owner.number)
                accepted.peer = end
                end.peer = accepted
                other.loop.call_soon(other.accept, accepted, greeting)

        self._attempt(end, owner.number, other.number, arrive, self.world.scheduler.now_us, closed=False)
        return end

    def carry(self, sender: End, receiver: End, deliver: Callable[[], None], *, closed: bool = False) -> None:
        """Carry a message. `closed`: it is the last one of an end that is already closed."""
        began_us = self.world.scheduler.now_us
        self._attempt(sender, sender.owner.number, receiver.owner.number, deliver, began_us, closed=closed)

    def carry_back(self, number: int, end: End) -> None:
        """Refuse a connection: the machine is up, and the process is not. A lost refusal is not sent again: then `end`
        never breaks."""
        self.world.network.send(number, end.owner.number, lambda: end.broken(REFUSED), faithful=True)

    def _attempt(
        self, end: End, source: int, target: int, deliver: Callable[[], None], began_us: int, *, closed: bool
    ) -> None:
        scheduler = self.world.scheduler

        def again() -> None:
            if not end.open and not closed:
                return
            if scheduler.now_us - began_us < GIVE_UP_US:
                scheduler.after(RESEND_US, lambda: self._attempt(end, source, target, deliver, began_us, closed=closed))
            elif closed:
                scheduler.after(UNANSWERED_US, end.missed)
            else:
                end.given_up()

        if (end.open or closed) and not self.world.network.send(source, target, deliver, faithful=True, lost=again):
            again()
