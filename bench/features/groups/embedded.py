"""The embedded database with one member. Like it, SQLite and LMDB sync each commit."""

from __future__ import annotations

import importlib
import sqlite3
import tempfile
from abc import ABC, abstractmethod
from collections.abc import Sequence
from contextlib import closing
from typing import Any

from bench.features.cases import Cases, expect, length

USUAL_COMMITS = 200
USUAL_BATCHED_ADDS = 5_000


class Store(Cases, ABC):
    @abstractmethod
    def open(self, folder: str) -> None:
        """Use a new database from now on."""

    @abstractmethod
    def put_many(self, rows: Sequence[tuple[bytes, bytes]]) -> None: ...

    @abstractmethod
    def get(self, key: bytes) -> bytes | None: ...

    @abstractmethod
    def count_by_scan(self) -> int: ...

    @abstractmethod
    def add_one_to_each(self, keys: Sequence[bytes]) -> None:
        """Read and write the counters, with one sync."""

    def _reset(self) -> None:
        self.resources.close()
        self.open(self.resources.enter_context(tempfile.TemporaryDirectory(dir=self.folder)))

    def _batches(self) -> list[Sequence[tuple[bytes, bytes]]]:
        return self.inputs.batches([(key.encode(), value) for key, value in self.pairs])

    def _fill(self) -> None:
        self._reset()
        for batch in self._batches():
            self.put_many(batch)

    def time_put_many(self) -> None:
        self._reset()
        batches = self._batches()
        with self.timed(len(self.pairs), "rows"):
            for batch in batches:
                self.put_many(batch)
        expect(self.count_by_scan(), len(self.pairs))

    def time_get(self) -> None:
        self._fill()
        rows = self.inputs.shuffled(self.pairs)
        keys = [key.encode() for key, _ in rows]
        with self.timed(len(keys), "calls"):
            values = [*map(self.get, keys)]
        expect(values, [value for _, value in rows])

    def time_scan(self) -> None:
        self._fill()
        with self.timed(len(self.pairs), "rows"):
            count = self.count_by_scan()
        expect(count, len(self.pairs))

    def _add(self, batches: Sequence[Sequence[bytes]]) -> None:
        self._reset()
        keys = [key for batch in batches for key in batch]
        with self.timed(len(keys), "commands"):
            for batch in batches:
                self.add_one_to_each(batch)
        expect(sum(int(self.get(key) or 0) for key in set(keys)), len(keys))

    def time_command(self) -> None:
        self._add([[key] for key in self._counters(USUAL_COMMITS)])

    def time_command_many(self) -> None:
        self._add(self.inputs.batches(self._counters(USUAL_BATCHED_ADDS)))

    def _counters(self, usual: int) -> list[bytes]:
        return [b"counter-%d" % (number % 100) for number in range(self.inputs.size(usual))]


def _add_one(transaction: Any, key: bytes) -> None:
    transaction.put(key, _plus_one(transaction.get(key)))


def _plus_one(digits: bytes | None) -> bytes:
    return b"%d" % (int(digits or 0) + 1)


class OnFlotta(Store):
    def open(self, folder: str) -> None:
        from flotta_embedded import Database, Registry

        registry = Registry()
        registry.command("add_one")(_add_one)
        self._database = self.resources.enter_context(Database(folder, registry=registry))

    def put_many(self, rows: Sequence[tuple[bytes, bytes]]) -> None:
        self._database.put_many(dict(rows))

    def get(self, key: bytes) -> bytes | None:
        with self._database.read() as snapshot:
            return snapshot.get(key)

    def count_by_scan(self) -> int:
        with self._database.read() as snapshot:
            return length(snapshot.scan())

    def add_one_to_each(self, keys: Sequence[bytes]) -> None:
        if len(keys) == 1:
            self._database.command("add_one", keys[0])
        else:
            self._database.command_many([("add_one", key) for key in keys])


class OnSqlite(Store):
    def open(self, folder: str) -> None:
        self._sql = self.resources.enter_context(closing(sqlite3.connect(f"{folder}/rows.db")))
        self._sql.execute("PRAGMA journal_mode = WAL")
        self._sql.execute("PRAGMA synchronous = FULL")
        self._sql.execute("CREATE TABLE rows (key BLOB PRIMARY KEY, value BLOB) WITHOUT ROWID")

    def put_many(self, rows: Sequence[tuple[bytes, bytes]]) -> None:
        with self._sql:
            self._sql.executemany("INSERT OR REPLACE INTO rows VALUES (?, ?)", rows)

    def get(self, key: bytes) -> bytes | None:
        row = self._sql.execute("SELECT value FROM rows WHERE key = ?", [key]).fetchone()
        return None if row is None else bytes(row[0])

    def count_by_scan(self) -> int:
        return length(self._sql.execute("SELECT * FROM rows ORDER BY key"))

    def add_one_to_each(self, keys: Sequence[bytes]) -> None:
        with self._sql:
            for key in keys:
                self._sql.execute("INSERT OR REPLACE INTO rows VALUES (?, ?)", [key, _plus_one(self.get(key))])


class OnLmdb(Store):
    def open(self, folder: str) -> None:
        self._lmdb = self.resources.enter_context(importlib.import_module("lmdb").open(folder, map_size=1 << 36))

    def put_many(self, rows: Sequence[tuple[bytes, bytes]]) -> None:
        with self._lmdb.begin(write=True) as transaction:
            transaction.cursor().putmulti(rows)

    def get(self, key: bytes) -> bytes | None:
        with self._lmdb.begin() as transaction:
            value: bytes | None = transaction.get(key)
        return value

    def count_by_scan(self) -> int:
        with self._lmdb.begin() as transaction:
            return length(transaction.cursor())

    def add_one_to_each(self, keys: Sequence[bytes]) -> None:
        with self._lmdb.begin(write=True) as transaction:
            for key in keys:
                _add_one(transaction, key)


SYSTEMS: dict[str, type[Cases]] = {"flotta": OnFlotta, "SQLite": OnSqlite, "LMDB": OnLmdb}
