"""The rows of the tables of cliffs."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from flotta import Consistency

from bench.cliffs.tables import AUTHOR_ROWS, COUNT_LIMIT, DELETABLE_ROWS, PAGE_ROWS, ROWS, TTL_MS, Tables

ANY_OF_VALUES = 20
ANY_OF_ROWS = ANY_OF_VALUES * AUTHOR_ROWS
COLD_COUNTS = 2  # in each round
WRITES_PER_S = 100


class Case(NamedTuple):
    call: Callable[[Tables], None]
    prepare: Callable[[Tables], None] | None = None  # warms up instead of `call`
    calls_max: int = sys.maxsize
    writes: bool = False
    has_rate_limit: bool = False
    beside_writes: bool = False


class Family(NamedTuple):
    """A plain call, and the same with one difference each."""

    name: str
    plain: Case
    variants: dict[str, Case]

    def cases(self) -> dict[str, Case]:
        return {self.name: self.plain} | {f"{self.name}, {label}": case for label, case in self.variants.items()}


UNIT = "get"  # on one shard
READS = [
    Family(
        UNIT,
        Case(Tables.get),
        {
            "EVENTUAL": Case(partial(Tables.get, consistency=Consistency.EVENTUAL)),
            "rate limit": Case(Tables.get, has_rate_limit=True),
        },
    ),
    Family(
        f"get_many of {PAGE_ROWS}", Case(Tables.get_many), {"a repeated key": Case(partial(Tables.get_many, repeats=1))}
    ),
    Family(
        f"scan of {PAGE_ROWS}", Case(Tables.scan), {f"offset {PAGE_ROWS}": Case(partial(Tables.scan, offset=PAGE_ROWS))}
    ),
    Family(
        "index get",
        Case(partial(Tables.index_get, index="name", prefix="name")),
        {"ignore_case": Case(partial(Tables.index_get, index="nickname", prefix="NICK"))},
    ),
    Family(
        f"index page of {PAGE_ROWS}",
        Case(Tables.page),
        {
            f"offset {PAGE_ROWS}": Case(partial(Tables.page, offset=PAGE_ROWS)),
            f"AnyOf of {ANY_OF_VALUES}": Case(partial(Tables.page, authors=ANY_OF_VALUES)),
            "rate limit": Case(Tables.page, has_rate_limit=True),
        },
    ),
    Family(
        f"index count of {AUTHOR_ROWS}",
        Case(Tables.count_authors),
        {"limit": Case(partial(Tables.count_authors, limit=COUNT_LIMIT))},
    ),
    Family(
        f"index count of {ANY_OF_ROWS:,}",
        Case(partial(Tables.count_numbers, rows=ANY_OF_ROWS)),
        {f"AnyOf of {ANY_OF_VALUES}": Case(partial(Tables.count_authors, authors=ANY_OF_VALUES))},
    ),
    Family(f"table count of {ROWS:,}", Case(Tables.count_table), {}),
    Family(
        f"index count of {ROWS:,}",
        Case(Tables.count_quiet_group),
        {
            "cold": Case(Tables.count_cold_group, prepare=Tables.count_quiet_group, calls_max=COLD_COUNTS),
            f"{WRITES_PER_S} writes/s": Case(Tables.count_written_group, beside_writes=True),
        },
    ),
]
WRITES = [
    Family(UNIT, Case(Tables.get), {}),
    Family(
        "put",
        Case(Tables.put, writes=True),
        {
            "TTL": Case(partial(Tables.put, ttl_ms=TTL_MS), writes=True),
            "rate limit": Case(Tables.put, writes=True, has_rate_limit=True),
        },
    ),
    Family("delete", Case(Tables.delete, prepare=Tables.put_deletable, calls_max=DELETABLE_ROWS, writes=True), {}),
    Family("increment", Case(Tables.increment, writes=True), {}),
    Family("update", Case(Tables.update, writes=True), {}),
    Family(
        "transact with two reads",
        Case(Tables.transact),
        {"two writes": Case(partial(Tables.transact, writes=True), writes=True)},
    ),
]
CASES = {name: case for family in (*READS, *WRITES) for name, case in family.cases().items()}
