"""Derives the revisions that programs see from the serial numbers of rounds. Pure.

Serials count the rounds without a gap, so a restored database uses them again. Revisions must not repeat. So the first
round of each leader's term begins an *epoch*, in which revisions count on from a new base: the time in microseconds,
plus a random number in case the clock was set back. A revision of a history that was lost then lies between two
epochs, or after the last round.

Example: with the epochs (0, 0) and (2, 500), the serials 1 to 4 have the revisions 1, 2, 501 and 502. No round has
had the revision 3.

Invariants: revisions rise with serials, and a round's revision never changes. Rounds from before the first epoch have
their serials as revisions, as in release 0.10. The leader writes the epochs as an ordinary row.
"""

from __future__ import annotations

import struct
from bisect import bisect_left, bisect_right
from dataclasses import dataclass
from functools import lru_cache
from operator import attrgetter
from typing import Final, NamedTuple

EPOCHS_MAX: Final = 256
SALT_BYTES: Final = 3  # small enough that revisions stay below 2**53, which JSON parsers can represent
_EPOCH: Final = struct.Struct(">QQ")
_AFTER: Final = attrgetter("after")
_BASE: Final = attrgetter("base")


class Epoch(NamedTuple):
    """The round with the serial `after + n` has the revision `base + n`, from n = 1 until the next epoch."""

    after: int
    base: int


@dataclass(frozen=True, slots=True)
class Epochs:
    """The latest epochs of a database, the oldest first."""

    epochs: tuple[Epoch, ...] = (Epoch(0, 0),)

    def encode(self) -> bytes:
        return b"".join(_EPOCH.pack(*epoch) for epoch in self.epochs)

    @property
    def since(self) -> int:
        """The serial after which the revisions are known."""
        return self.epochs[0].after

    def revision_of(self, serial: int) -> int:
        """For a serial up to `since`, the revision after which the others are known."""
        epoch = self.epochs[-1]
        if serial <= epoch.after:
            epoch = self.epochs[max(0, bisect_left(self.epochs, serial, key=_AFTER) - 1)]
        return epoch.base + max(0, serial - epoch.after)

    def serial_of(self, revision: int) -> int | None:
        """None if no round of the known epochs has this revision, now or later. A base stands for the round before its
        epoch, so that `revision - 1` always precedes `revision`."""
        following = bisect_right(self.epochs, revision, key=_BASE)
        if not following:
            return None
        epoch = self.epochs[following - 1]
        serial = epoch.after + revision - epoch.base
        is_lost = following < len(self.epochs) and serial > self.epochs[following].after
        return None if is_lost else serial

    def with_new_epoch(self, after: int, now_ms: int, salt: int) -> Epochs:
        """Begin an epoch after the round with this serial."""
        base = max(self.revision_of(after) + 1, now_ms * 1000) + salt
        return Epochs((*self.epochs, Epoch(after, base))[-EPOCHS_MAX:])


@lru_cache(maxsize=32)
def decode_epochs(row: bytes | None) -> Epochs:
    """None stands for a database in which no epoch has begun."""
    return Epochs() if row is None else Epochs(tuple(map(Epoch._make, _EPOCH.iter_unpack(row))))
