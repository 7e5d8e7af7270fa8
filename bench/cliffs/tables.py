"""The tables of one number of shards, and the calls that are measured on them. Each read checks its result."""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterable
from dataclasses import dataclass, replace
from functools import partial

from flotta import AnyOf, Client, Consistency, IndexField, Transaction

SHARDS = (1, 8)
ROWS = 4_000
AUTHORS = 80
AUTHOR_ROWS = ROWS // AUTHORS
PAGE_ROWS = 20
COUNT_LIMIT = 10_000
DELETABLE_ROWS = 200
TTL_MS = 3_600_000
# The groups of the counted table, each with `ROWS` rows.
QUIET_GROUP = 0
WRITTEN_GROUP = 1
FIRST_COLD_GROUP = 2
MOVED_ROWS_MAX = ROWS // 100  # a count can miss a row that moves meanwhile, or meet it twice


@dataclass
class Row:
    number: int
    author: str
    name: str
    nickname: str
    likes: int = 0
    body: str = "x" * 200


@dataclass
class Member:
    group: int
    position: float


class Tables:
    def __init__(self, client: Client, shards: int) -> None:
        self._client = client
        self._shards = shards
        self._random = random.Random(shards)
        self._rows_name = f"rows-{shards}"
        self._members_name = f"members-{shards}"
        self._rows = client.table(self._rows_name, Row)
        self._bytes = client.table(self._rows_name)
        self._members = client.table(self._members_name, Member)
        self._cold_groups = itertools.count(FIRST_COLD_GROUP)
        self._deletable: list[str] = []

    def fill_for_writes(self) -> None:
        self._client.create_table(self._rows_name, shards=self._shards)
        self._rows.put_many({_key(number): _row(number) for number in range(ROWS)}, atomic=False)

    def fill_for_reads(self, cold_groups: int) -> None:
        self.fill_for_writes()
        self._client.create_table(self._members_name, shards=self._shards)
        indexes = [
            self._rows.create_index("number", ["number"], wait=False),
            self._rows.create_index("author", ["author", "number"], wait=False),
            self._rows.create_index("name", ["name"], wait=False),
            self._rows.create_index("nickname", [IndexField("nickname", ignore_case=True)], wait=False),
        ]
        self._members.create_index("group", ["group", "position"])
        for group in range(FIRST_COLD_GROUP + cold_groups):
            members = {f"{group}-{number}": Member(group, self._random.random()) for number in range(ROWS)}
            self._members.put_many(members, atomic=False)
        for index in indexes:
            index.wait()

    def get(self, consistency: Consistency = Consistency.STRONG) -> None:
        _check_found([self._rows.get(self._any_key(), consistency=consistency)], 1)

    def get_many(self, repeats: int = 0) -> None:
        keys = self._keys(PAGE_ROWS - repeats)
        _check_found(self._rows.get_many(keys + keys[:repeats]), PAGE_ROWS)

    def scan(self, offset: int = 0) -> None:
        start = _key(self._random.randrange(ROWS - PAGE_ROWS - offset))
        _check_found(self._rows.scan(start=start, limit=PAGE_ROWS, offset=offset), PAGE_ROWS)

    def index_get(self, index: str, prefix: str) -> None:
        _check_found([self._rows.index(index).get(f"{prefix}-{self._random.randrange(ROWS)}")], 1)

    def page(self, authors: int = 1, offset: int = 0) -> None:
        scan = self._rows.index("author").scan(self._authors(authors), reverse=True, limit=PAGE_ROWS, offset=offset)
        _check_found(scan, PAGE_ROWS)

    def count_authors(self, authors: int = 1, limit: int | None = None) -> None:
        _check(self._rows.index("author").count(self._authors(authors), limit=limit), authors * AUTHOR_ROWS)

    def count_numbers(self, rows: int) -> None:
        start = self._random.randrange(ROWS - rows)
        _check(self._rows.index("number").count(start=start, end=start + rows), rows)

    def count_table(self) -> None:
        _check(self._rows.count(), ROWS)

    def count_quiet_group(self) -> None:
        _check(self._members.index("group").count(QUIET_GROUP), ROWS)

    def count_cold_group(self) -> None:
        """No group is counted twice."""
        _check(self._members.index("group").count(next(self._cold_groups)), ROWS)

    def count_written_group(self) -> None:
        _check(self._members.index("group").count(WRITTEN_GROUP), ROWS, MOVED_ROWS_MAX)

    def move_member(self) -> None:
        """Removes an index entry of the written group, and adds one at a random position."""
        key = f"{WRITTEN_GROUP}-{self._random.randrange(ROWS)}"
        self._members.put(key, Member(WRITTEN_GROUP, self._random.random()))

    def put(self, ttl_ms: int | None = None) -> None:
        self._rows.put(f"put-{ttl_ms or 0}-{self._any_key()}", _row(0), ttl_ms=ttl_ms)

    def put_deletable(self) -> None:
        self._deletable = [f"deletable-{number}" for number in range(DELETABLE_ROWS)]
        self._rows.put_many(dict.fromkeys(self._deletable, _row(0)), atomic=False)

    def delete(self) -> None:
        _check_found([self._rows.delete(self._deletable.pop())], 1)

    def increment(self) -> None:
        self._bytes.increment(f"counter-{self._any_key()}")

    def update(self) -> None:
        self._rows.update(self._any_key(), _liked)

    def transact(self, writes: bool = False) -> None:
        self._rows.transact(partial(_read_all, self._keys(2), writes))

    def _any_key(self) -> str:
        return _key(self._random.randrange(ROWS))

    def _keys(self, count: int) -> list[str]:
        return [_key(number) for number in self._random.sample(range(ROWS), count)]

    def _authors(self, count: int) -> str | AnyOf:
        names = [f"author-{number}" for number in self._random.sample(range(AUTHORS), count)]
        return names[0] if count == 1 else AnyOf(names)


def _key(number: int) -> str:
    return f"row-{number:05}"


def _row(number: int) -> Row:
    return Row(number, f"author-{number % AUTHORS}", f"name-{number}", f"nick-{number}")


def _liked(row: Row) -> Row:
    return replace(row, likes=row.likes + 1)


def _read_all(keys: list[str], writes: bool, t: Transaction[Row]) -> None:
    for key in keys:
        entry = t.get(key)
        assert entry is not None
        if writes:
            t.put(key, _liked(entry.value))


def _check_found(results: Iterable[object], expected: int) -> None:
    _check(sum(result is not None for result in results), expected)


def _check(rows: int, expected: int, tolerance: int = 0) -> None:
    if abs(rows - expected) > tolerance:
        raise SystemExit(f"error: a call found {rows} rows instead of {expected}")
