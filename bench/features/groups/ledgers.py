"""Bounded counters, sums of an index, default TTLs and expiry times, through the SDK."""

from __future__ import annotations

from collections import Counter
from datetime import timedelta
from functools import cached_property

from flotta import Index, Transaction

from bench.features.cases import PAIR_COLUMNS, Cases, FlottaCases, PostgresCases, expect
from bench.features.inputs import Order

USUAL_CALLS = 200
RETENTION = timedelta(days=18_250)


class Ledgers(Cases):
    @property
    def calls(self) -> int:
        return self.inputs.size(USUAL_CALLS)

    def cents_by_state(self) -> dict[str, int]:
        totals: Counter[str] = Counter()
        for order in self.orders:
            totals[order.state] += order.cents
        return dict(totals)


class OnFlotta(Ledgers, FlottaCases):
    def time_increment_bounded(self) -> None:
        table = self.new_table("counters", int)
        table.put("balance", self.calls)
        with self.timed(self.calls, "calls"):
            balances = [table.increment("balance", -1, min=0) for _ in range(self.calls)]
        expect(balances, [*reversed(range(self.calls))])

    def time_add_to_two(self) -> None:
        def charge(transaction: Transaction[int]) -> None:
            transaction.add("balance", -1, min=0)
            transaction.add("used", 1, max=self.calls)

        table = self.new_table("counters", int)
        table.put_many({"balance": self.calls, "used": 0})
        with self.timed(self.calls, "commits"):
            for _ in range(self.calls):
                table.transact(charge)
        expect([entry.value for entry in table.scan()], [0, self.calls])

    @cached_property
    def _indexed(self) -> Index[Order]:
        return self.filled_table("summed", Order).create_index("totals", ["state", "cents"])

    def _changed_index(self) -> Index[Order]:
        """Nodes remember a total until its range changes, so each shard gets a write."""
        index = self._indexed
        table = self.client.table("summed", Order)
        some = {order.id: order for order in self.orders[:100]}
        table.delete_many(some)
        table.put_many(some)
        return index

    def time_sum(self) -> None:
        index = self._changed_index()
        with self.timed(len(self.orders), "entries"):
            total = index.sum("cents")
        expect(total, sum(self.cents_by_state().values()))

    def time_sum_grouped(self) -> None:
        index = self._changed_index()
        with self.timed(len(self.orders), "entries"):
            totals = index.sum("cents", group_by="state")
        expect(totals, self.cents_by_state())

    def time_put_default_ttl(self) -> None:
        table = self.new_table("expiring", default_ttl_ms=RETENTION)
        with self.timed(self.calls, "calls"):
            for key, value in self.pairs[: self.calls]:
                table.put(key, value)
        expect(sum(entry.expire_time_ms > 0 for entry in table.scan()), self.calls)

    def time_put_many_expire_at(self) -> None:
        table = self.new_table("expiring")
        times = {order.id: order.placed + RETENTION for order in self.orders}
        batches = self.inputs.batches(self.pairs)
        with self.timed(len(times), "rows"):
            for batch in batches:
                table.put_many(dict(batch), expire_at={key: times[key] for key, _ in batch})
        stored = {entry.key.decode(): entry.expire_time_ms for entry in table.scan()}
        expect(stored, {key: round(at.timestamp() * 1000) for key, at in times.items()})


class OnPostgres(Ledgers, PostgresCases):
    def _new_counters(self) -> None:
        columns = f"key text PRIMARY KEY, value bigint CHECK (value BETWEEN 0 AND {self.calls})"
        self.fill("counters", columns, [("balance", self.calls), ("used", 0)])

    def time_increment_bounded(self) -> None:
        self._new_counters()
        update = "UPDATE counters SET value = value - 1 WHERE key = %s RETURNING value"
        with self.timed(self.calls, "calls"):
            balances = [self.scalar(update, "balance") for _ in range(self.calls)]
        expect(balances, [*reversed(range(self.calls))])

    def time_add_to_two(self) -> None:
        self._new_counters()
        update = "UPDATE counters SET value = value + n FROM (VALUES (%s, -1), (%s, 1)) adds (k, n) WHERE key = k"
        with self.timed(self.calls, "commits"):
            for _ in range(self.calls):
                self.sql.execute(update, ["balance", "used"])
        expect(self.sql.execute("SELECT value FROM counters ORDER BY key").fetchall(), [(0,), (self.calls,)])

    @cached_property
    def _indexed(self) -> str:
        self.sql.execute(f"CREATE INDEX ON {self.fill_with_orders('summed')} (state, cents)")
        return "summed"

    def time_sum(self) -> None:
        query = f"SELECT sum(cents) FROM {self._indexed}"
        with self.timed(len(self.orders), "entries"):
            total = self.scalar(query)
        expect(total, sum(self.cents_by_state().values()))

    def time_sum_grouped(self) -> None:
        query = f"SELECT state, sum(cents) FROM {self._indexed} GROUP BY state"
        with self.timed(len(self.orders), "entries"):
            totals = dict(self.sql.execute(query).fetchall())
        expect(totals, self.cents_by_state())

    def _new_expiring(self) -> None:
        """The index is for the job that would delete expired rows."""
        self.new_table("expiring", f"{PAIR_COLUMNS}, expires timestamptz DEFAULT now() + '{RETENTION.days} days'")
        self.sql.execute("CREATE INDEX ON expiring (expires)")

    def time_put_default_ttl(self) -> None:
        self._new_expiring()
        with self.timed(self.calls, "calls"):
            for pair in self.pairs[: self.calls]:
                self.sql.execute("INSERT INTO expiring VALUES (%s, %b)", pair)
        expect(self.count("expiring"), self.calls)

    def time_put_many_expire_at(self) -> None:
        self._new_expiring()
        rows = [(*pair, order.placed + RETENTION) for pair, order in zip(self.pairs, self.orders, strict=True)]
        insert = "INSERT INTO expiring SELECT * FROM unnest(%b::text[], %b::bytea[], %b::timestamptz[])"
        with self.timed(len(rows), "rows"):
            for batch in self.inputs.batches(rows):
                self.sql.execute(insert, [*map(list, zip(*batch, strict=True))])
        expect(self.count("expiring"), len(rows))


SYSTEMS: dict[str, type[Cases]] = {"flotta": OnFlotta, "PostgreSQL": OnPostgres}
