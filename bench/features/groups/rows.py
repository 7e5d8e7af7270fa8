"""Many rows through the SDK: batches, scans, index builds, rewrites and deletions."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import cached_property
from typing import Any

from flotta import Table

from bench.features.cases import (
    ORDER_COLUMNS,
    ORDER_TYPES,
    PAIR_COLUMNS,
    Cases,
    FlottaCases,
    PostgresCases,
    expect,
    length,
)
from bench.features.inputs import KEY_PREFIX, Order


def _surcharge(order: Order) -> Order:
    return replace(order, cents=order.cents + 1)


class Rows(Cases):
    def key_batches(self) -> list[Sequence[str]]:
        return self.inputs.batches(self.inputs.shuffled([order.id for order in self.orders]))

    def surcharged_cents(self) -> int:
        return sum(_surcharge(order).cents for order in self.orders)


class OnFlotta(Rows, FlottaCases):
    def _put_many(self, table: Table[Any], rows: Sequence[tuple[str, object]]) -> None:
        with self.timed(len(rows), "rows"):
            for batch in self.inputs.batches(rows):
                table.put_many(dict(batch))
        expect(table.count(everything=True), len(rows))

    def time_put_many(self) -> None:
        self._put_many(self.new_table("changed"), self.pairs)

    def time_put_many_shards(self) -> None:
        self._put_many(self.new_table("changed", shards=self.inputs.many_shards), self.pairs)

    def time_put_many_typed(self) -> None:
        self._put_many(self.new_table("changed", Order), [(order.id, order) for order in self.orders])

    @cached_property
    def _unchanged(self) -> Table[Order]:
        return self.filled_table("unchanged", Order)

    def _get_many(self, values: type) -> None:
        table: Table[Any] = self.client.table(self._unchanged, values)
        batches = self.key_batches()
        with self.timed(len(self.orders), "rows"):
            count = sum(length(filter(None, table.get_many(keys))) for keys in batches)
        expect(count, len(self.orders))

    def time_get_many(self) -> None:
        self._get_many(bytes)

    def time_get_many_typed(self) -> None:
        self._get_many(Order)

    def _scan(self, values: type) -> None:
        table: Table[Any] = self.client.table(self._unchanged, values)
        with self.timed(len(self.orders), "rows"):
            count = length(table.scan())
        expect(count, len(self.orders))

    def time_scan(self) -> None:
        self._scan(bytes)

    def time_scan_typed(self) -> None:
        self._scan(Order)

    def _build_index(self, table: Table[Order], fields: list[str], *, unique: bool) -> None:
        with self.timed(len(self.orders), "rows"):
            index = table.create_index("built", fields, unique=unique)
        expect(index.count(), len(self.orders))
        table.drop_index("built")

    def time_index(self) -> None:
        self._build_index(self._unchanged, ["customer", "placed"], unique=False)

    def time_index_unique(self) -> None:
        """Without tags, a unique index needs a table with one shard."""
        table = self._unchanged if self.inputs.shards == 1 else self.filled_table("changed", Order, shards=1)
        self._build_index(table, ["note"], unique=True)

    def time_rewrite(self) -> None:
        table = self.filled_table("changed", Order)
        with self.timed(len(self.orders), "rows"):
            table.rewrite(_surcharge)
        expect(sum(entry.value.cents for entry in table.scan()), self.surcharged_cents())

    def _delete_range(self, shards: int) -> None:
        table = self.filled_table("changed", shards=shards)
        with self.timed(len(self.orders), "rows"):
            deleted = table.delete_range(KEY_PREFIX)
        expect((deleted, table.count(everything=True)), (len(self.orders), 0))

    def time_delete_range(self) -> None:
        self._delete_range(self.inputs.shards)

    def time_delete_range_shards(self) -> None:
        self._delete_range(self.inputs.many_shards)

    def time_delete_many(self) -> None:
        table = self.filled_table("changed")
        batches = self.key_batches()
        with self.timed(len(self.orders), "rows"):
            deleted = sum(table.delete_many(keys) for keys in batches)
        expect((deleted, table.count(everything=True)), (len(self.orders), 0))


class OnPostgres(Rows, PostgresCases):
    def _upsert(self, columns: str, types: Sequence[str], conflict: str, rows: Sequence[Sequence[object]]) -> None:
        self.new_table("changed", columns)
        arrays = ", ".join(f"%b::{kind}[]" for kind in types)
        statement = f"INSERT INTO changed SELECT * FROM unnest({arrays}) ON CONFLICT {conflict}"
        with self.timed(len(rows), "rows"):
            for batch in self.inputs.batches(rows):
                self.sql.execute(statement, [*map(list, zip(*batch, strict=True))])
        expect(self.count("changed"), len(rows))

    def time_put_many(self) -> None:
        self._upsert(PAIR_COLUMNS, ["text", "bytea"], "(key) DO UPDATE SET value = excluded.value", self.pairs)

    time_put_many_shards = time_put_many

    def time_put_many_typed(self) -> None:
        changes = ", ".join(f"{name} = excluded.{name}" for name in ORDER_TYPES if name != "id")
        rows = [[*vars(order).values()] for order in self.orders]
        self._upsert(ORDER_COLUMNS, [*ORDER_TYPES.values()], f"(id) DO UPDATE SET {changes}", rows)

    @cached_property
    def _unchanged(self) -> str:
        return self.fill_with_orders("unchanged")

    @cached_property
    def _pairs(self) -> str:
        self.fill("pairs", PAIR_COLUMNS, self.pairs)
        return "pairs"

    @cached_property
    def _typed(self) -> Any:
        from psycopg.rows import args_row

        return self.sql.cursor(row_factory=args_row(Order))

    def _select(self, cursor: Any, query: str, calls: Sequence[Sequence[object]]) -> None:
        with self.timed(len(self.orders), "rows"):
            count = sum(length(cursor.execute(query, arguments, binary=True)) for arguments in calls)
        expect(count, len(self.orders))

    def time_get_many(self) -> None:
        query = f"SELECT * FROM {self._pairs} WHERE key = ANY(%b)"
        self._select(self.sql, query, [[keys] for keys in self.key_batches()])

    def time_get_many_typed(self) -> None:
        query = f"SELECT * FROM {self._unchanged} WHERE id = ANY(%b)"
        self._select(self._typed, query, [[keys] for keys in self.key_batches()])

    def time_scan(self) -> None:
        self._select(self.sql, f"SELECT * FROM {self._pairs} ORDER BY key", [[]])

    def time_scan_typed(self) -> None:
        self._select(self._typed, f"SELECT * FROM {self._unchanged} ORDER BY id", [[]])

    def _build_index(self, statement: str) -> None:
        with self.timed(len(self.orders), "rows"):
            self.sql.execute(statement)
        self.sql.execute("DROP INDEX built")

    def time_index(self) -> None:
        self._build_index(f"CREATE INDEX built ON {self._unchanged} (customer, placed)")

    def time_index_unique(self) -> None:
        self._build_index(f"CREATE UNIQUE INDEX built ON {self._unchanged} (note)")

    def time_rewrite(self) -> None:
        """The function runs in Python here too."""
        self.fill_with_orders("changed")
        select = f"SELECT * FROM changed WHERE id > %s ORDER BY id LIMIT {self.inputs.batch_rows}"
        update = (
            "UPDATE changed c SET cents = n.cents FROM unnest(%b::text[], %b::int[]) n (id, cents) WHERE c.id = n.id"
        )
        after = ""
        with self.timed(len(self.orders), "rows"):
            while page := [*map(_surcharge, self._typed.execute(select, [after], binary=True))]:
                self.sql.execute(update, [[order.id for order in page], [order.cents for order in page]])
                after = page[-1].id
        expect(self.scalar("SELECT sum(cents) FROM changed"), self.surcharged_cents())

    def _delete(self, condition: str, arguments: Sequence[object]) -> None:
        self.fill_with_orders("changed")
        with self.timed(len(self.orders), "rows"):
            deleted = sum(self.sql.execute(f"DELETE FROM changed WHERE {condition}", [a]).rowcount for a in arguments)
        expect(deleted, len(self.orders))

    def time_delete_range(self) -> None:
        self._delete("id >= %s", [KEY_PREFIX])

    time_delete_range_shards = time_delete_range

    def time_delete_many(self) -> None:
        self._delete("id = ANY(%b)", self.key_batches())


SYSTEMS: dict[str, type[Cases]] = {"flotta": OnFlotta, "PostgreSQL": OnPostgres}
