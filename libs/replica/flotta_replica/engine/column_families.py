"""The column families of one open RocksDB. Each is a space, except `default` and those whose names begin with `.`. The
latter belong to `small_spaces.py`, which keeps many spaces in a few families."""

from __future__ import annotations

import weakref
from collections.abc import Callable
from itertools import count
from pathlib import Path

from flotta_runtime import path_checks
from rocksdict import Options, Rdict, WriteBatch, WriteOptions

from flotta_replica.engine.rocks_views import Family

DEFAULT_FAMILY = "default"  # RocksDB requires it. It is no space, and stays empty


class ColumnFamilies:
    """The column families of one open RocksDB.

    Any thread may read and write. Only one thread at a time may create or drop families, or close the database.
    """

    def __init__(self, path: str, database: Options, options: Callable[[int], Options]) -> None:
        """Open RocksDB with all of its column families.

        `database` are the options of RocksDB as a whole, `options` makes those of a family, given their number.
        """
        self._options = options
        self._unlogged = WriteOptions()
        self._unlogged.disable_wal = True  # type: ignore[assignment,method-assign]
        self._numbers = count(1)
        self._dropped: weakref.WeakSet[Family] = weakref.WeakSet()  # views may still use them
        names = names_in(path)
        self._db: Rdict | None = Rdict(path, database, column_families={name: options(len(names)) for name in names})
        self._open = {name: self._handles(name) for name in names if name != DEFAULT_FAMILY}

    def db(self) -> Rdict:
        if self._db is None:
            raise ValueError("the engine is closed")
        return self._db

    def all(self) -> dict[str, Family]:
        return dict(self._open)

    def make(self, name: str) -> Family:
        """Holds the GIL, longer the more families there are."""
        self.db().create_column_family(name, self._options(len(self._open) + 2))  # with it and `default`
        family = self._open[name] = self._handles(name)
        return family

    def drop(self, family: Family) -> None:
        """Holds the GIL, as `make` does. Existing views of the family stay readable."""
        self._dropped.add(self._open.pop(family.name))
        family.column = None
        self.db().drop_column_family(family.name)

    def write(self, batch: WriteBatch) -> None:
        """Write without RocksDB's own log. After a crash each family is as it was last flushed, so one may lack a batch
        that another one has."""
        self.db().write(batch, self._unlogged)

    def close(self) -> None:
        db = self.db()
        self._db = None
        for family in (*self._open.values(), *self._dropped):
            family.rows = family.column = None
        self._open.clear()
        db.close()

    def _handles(self, name: str) -> Family:
        db = self.db()
        return Family(name, db.get_column_family(name), db.get_column_family_handle(name), self._numbers)


def names_in(path: str) -> list[str]:
    """The column families of a directory, always with `default`. Without the file CURRENT, which is created last, the
    directory holds no database yet, and `default` is the only one."""
    if not path_checks.exists(Path(path, "CURRENT")):
        return [DEFAULT_FAMILY]
    return Rdict.list_cf(path)
