"""A TCP connection between a simulated client and a server, and the client's non-blocking socket.

Invariant: bytes arrive in order, in chunks of any size, until the connection is reset or forgotten.
"""

from __future__ import annotations

import errno
import random
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from flotta_sim.clock import US_PER_S
from flotta_sim.world import World

UP, DOWN = 0, 1  # to the server, and to the client


@dataclass(frozen=True, slots=True)
class PathProfile:
    delay_us: int = 500  # the mean, in one direction
    split: float = 0.0  # the probability that a chunk is split, also again
    buffer_bytes: int = 1 << 20  # a client cannot send more before the server has them
    nat_idle_s: float = 3_600  # a connection without traffic is then forgotten


class Tcp:
    """The client uses it as its socket. The server uses `reply` and `on_bytes`. For both, empty bytes are the end."""

    def __init__(self, world: World, name: str, profile: PathProfile, rng: random.Random) -> None:
        self.name = name
        self.is_closed = False  # by the client
        self.is_forgotten = False  # nothing arrives any more, and neither side is notified
        self.reset_after_bytes: int | None = None
        self.on_bytes: Callable[[bytes], None] = lambda data: None
        self.on_ready: Callable[[], None] = lambda: None  # the socket may have become readable or writable
        self._world = world
        self._profile = profile
        self._rng = rng
        self._inbox = bytearray()
        self._has_ended = self._is_reset = False
        self._in_flight_bytes = 0
        self._arrival_us = [0, 0]  # of the last chunk, by direction
        self._used_us = world.scheduler.now_us

    @property
    def is_readable(self) -> bool:
        return not self.is_closed and bool(self._inbox or self._has_ended or self._is_reset)

    @property
    def is_writable(self) -> bool:
        return not self.is_closed and self._in_flight_bytes < self._profile.buffer_bytes

    def reply(self, data: bytes) -> None:
        self._carry(DOWN, data)

    def reset(self) -> None:
        """Both sides get an error. Bytes in flight are lost."""
        if not self._is_reset and not self.is_forgotten:
            self._world.transcript.note(self.name, "reset")
            self._is_reset = True
            self.on_bytes(b"")
            self.on_ready()

    # --- the socket

    def send(self, data: bytes, flags: int = 0) -> int:
        if self._is_reset:
            raise BrokenPipeError(errno.EPIPE, "Broken pipe")
        if not self.is_writable:
            raise BlockingIOError
        taken = bytes(data[: self._profile.buffer_bytes - self._in_flight_bytes])
        self._world.transcript.count("short_sends", len(taken) < len(data))
        self._in_flight_bytes += len(taken)
        self._carry(UP, taken)
        return len(taken)

    def recv(self, size: int) -> bytes:
        if not self._inbox and self._is_reset:
            raise ConnectionResetError(errno.ECONNRESET, "Connection reset by peer")
        if not self._inbox and not self._has_ended:
            raise BlockingIOError
        data = bytes(self._inbox[:size])
        del self._inbox[:size]
        return data

    def close(self) -> None:
        if not self.is_closed:
            self.is_closed = True
            self._carry(UP, b"")

    def shutdown(self, how: int) -> None:
        self.close()

    def setblocking(self, flag: bool) -> None:
        """It never blocks."""

    def fileno(self) -> int:
        return -1 if self.is_closed else id(self)

    # --- the path

    def _carry(self, direction: int, data: bytes) -> None:
        scheduler, profile, rng = self._world.scheduler, self._profile, self._rng
        if scheduler.now_us - self._used_us > profile.nat_idle_s * US_PER_S and not self.is_forgotten:
            self._world.transcript.count("idle_connections_forgotten")
            self.is_forgotten = True
        self._used_us = scheduler.now_us
        while True:
            size = rng.randrange(1, len(data)) if len(data) > 1 and rng.random() < profile.split else len(data)
            at_us = scheduler.now_us + int(profile.delay_us * rng.uniform(0.2, 1.8))
            self._arrival_us[direction] = at_us = max(at_us, self._arrival_us[direction] + 100 * (size < len(data)))
            scheduler.at(at_us, partial(self._arrive, direction, data[:size]))
            if not (data := data[size:]):
                return

    def _arrive(self, direction: int, data: bytes) -> None:
        if self.is_forgotten or self._is_reset:
            return
        if data and self.reset_after_bytes is not None:
            data = data[: self.reset_after_bytes]
            self.reset_after_bytes -= len(data)
        if direction == UP:
            self._in_flight_bytes -= len(data)
            self.on_bytes(data)
        else:
            self._inbox += data
            self._has_ended |= not data
        if self.reset_after_bytes == 0:
            self._world.transcript.count("connections_reset")
            self.reset()
        self.on_ready()
