"""Temporary files that keep a load's or an export's memory constant. They disappear however the process ends."""

from __future__ import annotations

import marshal
import sqlite3
import struct
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import chain, islice
from typing import Any, NamedTuple

from flotta.bulk.rows import Row

_LENGTH = struct.Struct("<Q")
_INSERT_ROWS = 400  # older releases of SQLite allow 999 parameters


class NoTemporarySpace(Exception):
    """There is no space for a temporary file. The message says why, and what to do."""


@contextmanager
def temporary_space() -> Iterator[None]:
    try:
        yield
    except (OSError, sqlite3.OperationalError) as error:
        raise NoTemporarySpace(
            f"{error}; if {tempfile.gettempdir()} is full, set TMPDIR to a directory with more space"
        ) from error


class ChunkSpool:
    """A temporary file of chunks. Stores values of built-in types, and then returns them in the same order."""

    def __init__(self) -> None:
        self._file = tempfile.TemporaryFile()  # noqa: SIM115

    def append(self, chunk: Any) -> None:
        data = marshal.dumps(chunk)
        self._file.write(_LENGTH.pack(len(data)))
        self._file.write(data)

    def __iter__(self) -> Iterator[Any]:
        self._file.seek(0)
        while header := self._file.read(_LENGTH.size):
            (length,) = _LENGTH.unpack(header)
            yield marshal.loads(self._file.read(length))

    def close(self) -> None:
        self._file.close()


class RepeatedKey(NamedTuple):
    """A key that two records of a file share."""

    key: bytes
    first_place: int
    second_place: int
    repeated_keys: int
    """How many keys of the file are repeated."""


class KeySpool:
    """The keys of a load, in a temporary database. SQLite sorts the keys on disk, to find repeated ones."""

    def __init__(self) -> None:
        self._keys = sqlite3.connect("")  # without a name, the database is a temporary file
        self._keys.execute("PRAGMA journal_mode = OFF")
        self._keys.execute("PRAGMA temp_store = FILE")
        self._keys.execute("CREATE TABLE keys (key BLOB, place INTEGER)")

    def extend(self, places: Iterable[int], keys: Iterable[bytes]) -> None:
        # Each statement has a fixed cost, and `sqlite3` searches for an adapter for bytes, but not for a bytearray.
        values = chain.from_iterable(zip(map(bytearray, keys), places, strict=True))
        while part := list(islice(values, 2 * _INSERT_ROWS)):
            self._keys.execute(f"INSERT INTO keys VALUES {','.join(['(?, ?)'] * (len(part) // 2))}", part)

    def find_repeated_key(self) -> RepeatedKey | None:
        """Of the repeated keys, the one that appears first."""
        repeated = "SELECT key, min(place) AS first FROM keys GROUP BY key HAVING count(*) > 1"
        key, _, number = self._keys.execute(f"SELECT key, min(first), count(*) FROM ({repeated})").fetchone()
        if not number:
            return None
        places = self._keys.execute("SELECT place FROM keys WHERE key = ? ORDER BY place LIMIT 2", [key]).fetchall()
        return RepeatedKey(key, places[0][0], places[1][0], number)

    def last_places(self) -> Iterator[int]:
        """The last place of each key, in ascending order."""
        with temporary_space():
            for (place,) in self._keys.execute("SELECT max(place) FROM keys GROUP BY key ORDER BY 1"):
                yield place

    def close(self) -> None:
        self._keys.close()


class RowSpool:
    """The rows of a load, in a temporary file. Only one iteration can be under way at a time."""

    def __init__(self) -> None:
        self.count = 0
        self._chunks = ChunkSpool()
        self.keys = KeySpool()

    def extend(
        self, places: Sequence[int], keys: Sequence[bytes], values: Sequence[bytes], *expiries: Sequence[int]
    ) -> None:
        """The arguments are the fields of the rows, in the order of `Row`."""
        self._chunks.append((list(places), keys, values, *expiries))
        self.keys.extend(places, keys)
        self.count += len(keys)

    def __iter__(self) -> Iterator[Row]:
        return chain.from_iterable(map(Row, *fields) for fields in self._chunks)

    def last_of_each_key(self) -> Iterator[Row]:
        places = self.keys.last_places()
        next_place = next(places, None)
        for row in self:
            if row.line == next_place:
                yield row
                next_place = next(places, None)

    def close(self) -> None:
        self.keys.close()
        self._chunks.close()
