"""Reads as much of an archive as a plan needs (`plan.py`). Blocks; the work is a generator."""

from __future__ import annotations

from collections.abc import Collection, Generator
from dataclasses import dataclass
from typing import Final

from flotta_cluster.errors import Unavailable

from flotta_backup.format.catalog import ids_in
from flotta_backup.pitr import reading
from flotta_backup.pitr.archived_shard import NEVER
from flotta_backup.pitr.moments import Moment
from flotta_backup.pitr.plan import PlannedTable, Planner
from flotta_backup.stores.store import Store

STEP_BYTES: Final = 4 << 20
TRIES: Final = 5


@dataclass(frozen=True, slots=True)
class Wanted:
    """`moment` None: the newest state, and `named` is its time. Otherwise both are the moment. `tables`: ids."""

    moment: Moment | None
    named: Moment
    tables: Collection[str]

    @property
    def until_ms(self) -> int:
        return NEVER if self.moment is None else self.moment.ms


@dataclass(frozen=True, slots=True)
class Plan:
    """`since_ms`: files that end earlier are not needed. `lacking`: the end of a sentence about missing changes."""

    cluster_id: str
    map_version: int
    tables: list[PlannedTable]
    since_ms: int
    lacking: str


def make_plan(store: Store, wanted: Wanted) -> Generator[None, None, Plan]:
    """PreconditionFailed if the archive lacks something that a table needs: for the newest state, that is only a full
    backup."""
    for _ in range(TRIES):
        found = reading.contents(store)
        tables, map_version = reading.tables_at(store, found, wanted.until_ms)
        yield
        chosen = [table for table in tables if table.table_id in wanted.tables]
        planner = Planner(wanted.moment, wanted.named, found.fulls, chosen)
        try:
            yield from _read_into(planner, store, found, wanted.until_ms)
        except FileNotFoundError:
            continue
        cluster_id = next(iter(found.fulls.values())).cluster_id
        return Plan(cluster_id, map_version, planner.tables(), planner.since_ms, planner.lacking())
    raise Unavailable(f"the files in {store.place} change all the time; order the restore again")


def _read_into(planner: Planner, store: Store, found: reading.Contents, until_ms: int) -> Generator[None, None, None]:
    size, tables, table_ids, reached_ms = 0, "", frozenset[str](), NEVER
    for name in found.changes:
        if name.upto_ms < planner.since_ms:
            continue
        if name.from_ms >= until_ms and planner.is_settled:
            return
        if name.from_ms > reached_ms:
            planner.skip(reached_ms, name.from_ms)
        reached_ms = name.upto_ms if reached_ms == NEVER else max(reached_ms, name.upto_ms)
        told_ms = name.from_ms
        try:
            for block in reading.blocks(store, name):
                kind = block.WhichOneof("kind")
                if kind == "shard":
                    planner.add(block.shard)
                    size += len(block.shard.changes)
                elif kind == "catalog":
                    if block.catalog.tables != tables:
                        tables, table_ids = block.catalog.tables, ids_in(block.catalog.tables)
                    planner.list_tables(table_ids, block.catalog.time_ms)
                elif kind == "round":
                    planner.end_round(block.round)
                    told_ms = max(told_ms, block.round.time_ms)
                if size >= STEP_BYTES:
                    size = 0
                    yield
        except ValueError as error:
            planner.lose(told_ms, name.upto_ms, f"{name} is damaged: {error}")
