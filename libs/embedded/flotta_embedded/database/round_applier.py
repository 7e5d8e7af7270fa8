"""Applies `database.round@1`, the log command that carries the writes of a round.

The leader has already decided everything, also which old outcomes and which part of the history to delete. So this
command never has to change. A round names the round that it ran after. If another round was applied since, this one
does nothing, so its commands can run again.

Invariants: the outcome depends on the state and the entry alone. The head row has a digest of all rounds, and of the
rows that they replaced or deleted. Nodes with equal states have equal digests. Outcomes of commands are left out,
because they are never replaced. Rows of cleared ranges are left out too, and a large round adds only some of its rows,
because reading all would take too long.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from hashlib import blake2b
from itertools import chain
from typing import Any, Final
from zlib import crc32

from flotta_proto.flotta.database_pb2 import Round
from flotta_replica.api import Command, Overlay
from flotta_replica.codec import command_head
from flotta_replica.overlay import Layer
from flotta_replica.registry import Registry

from flotta_embedded.database.layout import (
    DIGEST_BYTES,
    EPOCHS,
    HEAD,
    HISTORY_EXTENT,
    MEMBERS,
    OUTCOMES,
    DatabaseHead,
    history_key,
    history_row,
)

ROUND: Final = "database.round"
ROUND_VERSION: Final = 1
DIGEST_EVERY: Final = 64  # rounds
DIGESTS_MAX: Final = 64
DIGEST_ROWS: Final = 16  # most replaced or deleted rows of one round that its digest includes

round_head = command_head(ROUND, ROUND_VERSION)
"""(stamp_ms): the beginning of a round's log entry, which a serialised `Round` follows."""


class RoundApplier:
    """Applies the log entries that carry the writes of rounds.

    Keeps the digests of the state at some of the last serials that this process has applied. `has_digest` chooses
    the same serials on all nodes, so that nodes can compare them.
    """

    def __init__(self) -> None:
        self.digests: deque[tuple[int, bytes]] = deque(maxlen=DIGESTS_MAX)

    def registry(self) -> Registry:
        """All commands that the log can contain."""
        registry = Registry()
        registry.vector(ROUND, version=ROUND_VERSION)(self.apply)
        for key in (EPOCHS, HEAD, HISTORY_EXTENT, MEMBERS):
            registry.keep_row(key)
        return registry

    def apply(self, overlay: Overlay, commands: Sequence[Command]) -> list[Any]:
        """The serial of each round; 0 for those that did nothing."""
        head = DatabaseHead.decode(overlay.get(HEAD))
        serials = []
        for command in commands:
            done = Round.FromString(command.args)
            if done.after != head.name:
                serials.append(0)
                continue
            for low, high in zip(done.cleared_from, done.cleared_to, strict=True):
                overlay.clear(low, high)
            written_bytes = head.written_bytes + len(command.args)
            head = DatabaseHead(head.serial + 1, done.name, _digest(overlay, head, command.args, done), written_bytes)
            overlay.write(zip(done.put, done.values, strict=True), done.deleted)
            if done.kept:
                overlay.put(history_key(head.serial), history_row(command.now_ms, written_bytes, command.args))
            serials.append(head.serial)
            if has_digest(head.serial):
                self.digests.append((head.serial, head.digest))
        overlay.put(HEAD, head.encode())
        return serials


def has_digest(serial: int) -> bool:
    """Whether nodes keep a digest of the state at this serial."""
    return serial % DIGEST_EVERY == 0


def _digest(overlay: Layer, before: DatabaseHead, entry: bytes, done: Round) -> bytes:
    digest = blake2b(before.digest, digest_size=DIGEST_BYTES)
    digest.update(crc32(entry).to_bytes(4, "big"))  # a cheap hash is enough here, because all nodes have the same log
    keys = [key for key in chain(done.deleted, done.put) if not key.startswith(OUTCOMES)]
    for row in overlay.peek_many(keys[:: len(keys) // DIGEST_ROWS + 1]):
        digest.update(b"\x00" if row is None else b"\x01" + len(row).to_bytes(4, "big"))
        if row is not None:
            digest.update(row)
    return digest.digest()
