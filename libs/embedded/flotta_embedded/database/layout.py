"""The database's own rows, next to the tables of its users.

The head row has the serial number and the name of the last round, and the size and a digest of all rounds so far.
While a history is kept, it has a row for each serial, without a gap. Outcomes of commands that wrote are kept for at
least ten minutes. They are ordered by time, so that old ones can be deleted as one range. Only those whose request ids
the program chose come last, and are deleted one by one.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from flotta_consensus.api import replica_id
from flotta_replica.codec import decode_value, encode_value
from flotta_replica.keys import DATA, prefix_end, table_prefix

RESERVED: Final = "flotta."  # tables whose names begin with it are reserved for the database
HEAD: Final = table_prefix("flotta.head")
EPOCHS: Final = table_prefix("flotta.epochs")
HISTORY_EXTENT: Final = table_prefix("flotta.kept")
MEMBERS: Final = table_prefix("flotta.members")
OUTCOMES: Final = table_prefix("flotta.outcomes")
OUTCOMES_END: Final = prefix_end(OUTCOMES) or b""
HISTORY: Final = table_prefix("flotta.history")
HISTORY_END: Final = prefix_end(HISTORY) or b""

DIGEST_BYTES: Final = 16
FOUNDERS_MAX: Final = 1_000
"""Founders have numbers up to here. So a node can tell by its number whether its state begins empty."""
_NUMBER: Final = struct.Struct(">Q")
_NAME: Final = struct.Struct(">QQ")


@dataclass(slots=True)
class DatabaseHead:
    """The content of the head row, which describes the state and the rounds that led to it."""

    serial: int = 0
    name: bytes = b""
    digest: bytes = bytes(DIGEST_BYTES)
    written_bytes: int = 0

    def encode(self) -> bytes:
        return b"".join((_NAME.pack(self.serial, self.written_bytes), self.digest, self.name))

    @staticmethod
    def decode(row: bytes | None) -> DatabaseHead:
        """None stands for the state before the first round."""
        if row is None:
            return DatabaseHead()
        serial, written_bytes = _NAME.unpack_from(row)
        digest_end = _NAME.size + DIGEST_BYTES
        return DatabaseHead(serial, row[digest_end:], row[_NAME.size : digest_end], written_bytes)


def serial_in(row: bytes | None) -> int:
    """The serial in a head row, without decoding the rest."""
    return 0 if row is None else int(_NUMBER.unpack_from(row)[0])


def round_name(term: int, number: int) -> bytes:
    """A unique name: a term has one leader, a leader that restarts leads in another term, and `number` counts its
    rounds."""
    return _NAME.pack(term, number)


def is_of_term(name: bytes, term: int) -> bool:
    """Whether the round with this name ran in this term."""
    return name.startswith(_NUMBER.pack(term))


@dataclass(frozen=True, slots=True)
class HistoryExtent:
    """The history is complete after serial `since`, and is kept until `until_ms` of group time."""

    since: int = 0
    until_ms: int = 0

    def encode(self) -> bytes:
        return _NAME.pack(self.since, self.until_ms)

    @staticmethod
    def decode(row: bytes | None) -> HistoryExtent:
        """None stands for a database that has never had a history."""
        return HistoryExtent() if row is None else HistoryExtent(*_NAME.unpack(row))


class MemberRow(NamedTuple):
    """A member on record. `store_id` identifies the data directory that was admitted under the number; founders have
    none. `sequence` is part of the replica's id, and changes with an unsafe recovery."""

    number: int
    address: str
    store_id: str = ""
    founder: bool = False
    sequence: int = 1

    @property
    def replica(self) -> int:
        return replica_id(self.number, self.sequence)


def encode_members(members: dict[str, MemberRow], last: int) -> bytes:
    """Encode the row that lists the members. `last` is the highest number that was ever given."""
    return encode_value([last, dict(members)])


def decode_members(row: bytes | None) -> tuple[dict[str, MemberRow], int]:
    """The inverse of `encode_members`. Empty before the state begins."""
    if row is None:
        return {}, 0
    decoded: Any = decode_value(row)
    return {name: MemberRow(*fields) for name, fields in decoded[1].items()}, decoded[0]


def outcome_key(request_id: bytes) -> bytes:
    """Request ids begin with their time, or with `request_ids.NAMED`. Outcomes are sorted by id."""
    return OUTCOMES + request_id


def outcomes_before(time_ms: int) -> tuple[bytes, bytes]:
    """The range of all outcomes that are older."""
    return OUTCOMES, OUTCOMES + _NUMBER.pack(max(0, time_ms))


def history_key(serial: int) -> bytes:
    return HISTORY + _NUMBER.pack(serial)


def history_row(time_ms: int, written_bytes: int, entry: bytes) -> bytes:
    """Encode the history row of one round.

    `entry` is the serialised `Round`, `written_bytes` the size of all rounds up to it.
    """
    return _NAME.pack(time_ms, written_bytes) + entry


def decode_history_row(row: bytes) -> tuple[int, int, bytes]:
    """The inverse of `history_row`."""
    time_ms, written_bytes = _NAME.unpack_from(row)
    return time_ms, written_bytes, row[_NAME.size :]


def prefix_of(table: str) -> bytes:
    """The key prefix of a user's table; "" is the default table. ValueError for a reserved name."""
    if not isinstance(table, str):
        raise TypeError(f"a table name must be a str, not {type(table).__name__}")
    if table.startswith(RESERVED):
        raise ValueError(f"table {table!r}: names that begin with {RESERVED!r} are reserved for the database")
    return table_prefix(table) if table else DATA
