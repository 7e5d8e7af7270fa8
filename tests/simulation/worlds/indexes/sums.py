"""Sums and counts by group, compared with a model: each must be that of the table's rows at one instant of its call."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from fractions import Fraction
from functools import partial
from typing import Any, NamedTuple

from flotta import AsyncClient
from flotta_coordinator.core.state import OperationKind
from flotta_sim.checkers import SafetyViolation
from flotta_sim.clock import stream

from tests.harness.storage.index_oracle import MISFIT, Entry, IndexQuery, draw_any_of, draw_query
from tests.simulation.worlds.cluster.world import ClusterWorld
from tests.simulation.worlds.indexes.history import Period, TableHistory
from tests.simulation.worlds.indexes.schema import INDEXES, ORDERED, SINGLE, TAGGED
from tests.simulation.worlds.indexes.workload import FAULTS, REFUSALS, IndexWorkload


class SumQuery(NamedTuple):
    index: str
    query: IndexQuery
    summed: int | None  # the place of the field; None: a count
    grouped: int | None

    def share_of(self, key: bytes, entries: Sequence[Entry]) -> Counter[Any]:
        """What one row adds to each group."""
        numbers = {}
        for values in entries:
            if values is None or not self.query.positions(key, [values]):
                continue
            number = 1 if self.summed is None else values[self.summed]
            group = None if self.grouped is None else values[self.grouped]
            if number is not MISFIT and group is not MISFIT:
                numbers[group] = Fraction(number or 0)  # once, however many items of a list match
        return Counter(numbers)


def check_totals(history: TableHistory, asked: SumQuery, period: Period, totals: Mapping[Any, Any]) -> None:
    for instant_ms in history.instants(period):
        rows = [
            [asked.share_of(key, entries) for entries in history.states(asked.index, key, period, instant_ms)]
            for key in history.writes
        ]
        groups = {*totals, *(group for shares in rows for share in shares for group in share)}
        if all(Fraction(totals.get(group, 0)) in _possible_sums(rows, group) for group in groups):
            return
    raise SafetyViolation(f"no instant has the totals {totals}: {asked}, {period}")


def _possible_sums(rows: Sequence[Sequence[Counter[Any]]], group: Any) -> set[Any]:
    sums = {0}
    for shares in rows:
        numbers = {share[group] for share in shares} or {0}
        sums = {total + number for total in sums for number in numbers}
    return sums


class SumReads:
    def __init__(self, cluster: ClusterWorld, workload: IndexWorkload) -> None:
        self._workload = workload
        self._cluster = cluster
        self._transcript = cluster.world.transcript
        self._rng = stream(cluster.world.seed, "indexes/sums")

    async def read(self, client: AsyncClient) -> None:
        workload = self._workload
        table = self._rng.choice((SINGLE, TAGGED, TAGGED, TAGGED))
        indexes = self._cluster.map_rules.newest.table_named(table).indexes
        names = [index.spec.name for index in indexes if index.ready and index.spec.name in ORDERED[table]]
        if not names:
            return
        asked = self._draw(table, self._rng.choice(names))
        began_ms = workload.now_ms()
        was_resharding = self._is_resharding()
        try:
            totals = await _ask(client.table(table).index(asked.index), asked)
        except (*FAULTS, *REFUSALS) as error:
            self._transcript.note("indexes", f"{asked} of {table}: {error!r}")
            self._transcript.count("queries_failed")
            return
        self._transcript.note("indexes", f"{asked} of {table} since {began_ms:.1f}: {totals}")
        period = Period(began_ms, workload.now_ms())
        workload.checks.append(partial(check_totals, workload.histories[table], asked, period, totals))
        self._transcript.count("sums", asked.summed is not None)
        self._transcript.count("groups", len(totals) * (asked.grouped is not None))
        self._transcript.count("sums_while_resharding", table == TAGGED and (was_resharding or self._is_resharding()))

    def _is_resharding(self) -> bool:
        operations = self._cluster.map_rules.newest.operations.values()
        return any(operation.kind is OperationKind.SHARD_COUNT and not operation.ended_ms for operation in operations)

    def _draw(self, table: str, name: str) -> SumQuery:
        rng = self._rng
        fields = INDEXES[name].fields
        samples = self._workload.samples(table, name, rng)
        query = draw_query(rng, samples) if samples else IndexQuery()
        query = query._replace(values=draw_any_of(rng, query.values, samples))
        summed = next((place for place, field in enumerate(fields) if field.type in ("int", "decimal")), None)
        grouped = rng.randrange(len(fields)) if summed is None or rng.random() < 0.5 else None
        open_lists = (place for place, field in enumerate(fields) if field.is_list and place >= len(query.values))
        return SumQuery(name, query, summed, next(open_lists, grouped))


async def _ask(index: Any, asked: SumQuery) -> Mapping[Any, Any]:
    """The totals, by the values that the model has."""
    fields = INDEXES[asked.index].fields
    values, bounds = asked.query.arguments(fields)
    call = index.count if asked.summed is None else partial(index.sum, fields[asked.summed].path)
    if asked.grouped is None:
        return {None: await call(*values, **bounds)}
    totals = await call(*values, **bounds, group_by=fields[asked.grouped].path)
    return {group[1:-1].decode() if isinstance(group, bytes) else group: total for group, total in totals.items()}
