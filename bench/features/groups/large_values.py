"""Large values through the SDK, as bytes and as documents of a class."""

from __future__ import annotations

from abc import ABC, abstractmethod
from dataclasses import dataclass
from typing import Any

from flotta import Table
from pydantic import TypeAdapter

from bench.features.cases import PAIR_COLUMNS, Cases, FlottaCases, PostgresCases, expect
from bench.features.inputs import Order

DOCUMENTS = 20
DOCUMENT_BYTES = 100_000  # which grow with the scale, up to the limit of a value
DOCUMENT_BYTES_MAX = 10_000_000


@dataclass
class Statement:
    revision: int
    orders: list[Order]


def _revise(statement: Statement) -> Statement:
    return Statement(statement.revision + 1, statement.orders)


class LargeValues(Cases, ABC):
    @abstractmethod
    def reset(self, values: type) -> None:
        """Start with an empty table for such values."""

    @abstractmethod
    def put(self, key: str, value: Any) -> None: ...

    @abstractmethod
    def get(self, key: str) -> Any: ...

    @abstractmethod
    def revise(self, key: str) -> None: ...

    def _puts(self, value: object, calls: int, count: int, unit: str) -> None:
        self.reset(type(value))
        with self.timed(count, unit):
            for number in range(calls):
                self.put(str(number), value)
        expect(self.get(str(calls - 1)), value)

    def _gets(self, value: object, calls: int, count: int, unit: str) -> None:
        self.reset(type(value))
        for number in range(calls):
            self.put(str(number), value)
        with self.timed(count, unit):
            for number in range(calls):
                last = self.get(str(number))
        expect(last, value)

    def _blobs(self, size_bytes: int, usual_calls: int) -> tuple[bytes, int, int, str]:
        calls = self.inputs.size(usual_calls)
        return self.inputs.value(size_bytes), calls, calls, "values"

    def _documents(self) -> tuple[Statement, int, int, str]:
        size_bytes = min(self.inputs.size(DOCUMENT_BYTES), DOCUMENT_BYTES_MAX)
        orders = self.inputs.orders(1 + size_bytes // len(self.inputs.orders(1)[0].encode()))
        return Statement(0, orders), DOCUMENTS, DOCUMENTS * size_bytes // 1000, f"kB in {DOCUMENTS} values"

    def time_put_100kb(self) -> None:
        self._puts(*self._blobs(100_000, 100))

    def time_get_100kb(self) -> None:
        self._gets(*self._blobs(100_000, 100))

    def time_put_4mb(self) -> None:
        self._puts(*self._blobs(4_000_000, 4))

    def time_get_4mb(self) -> None:
        self._gets(*self._blobs(4_000_000, 4))

    def time_put_typed(self) -> None:
        self._puts(*self._documents())

    def time_get_typed(self) -> None:
        self._gets(*self._documents())

    def time_update_typed(self) -> None:
        statement, calls, count, unit = self._documents()
        self.reset(Statement)
        self.put("0", statement)
        with self.timed(count, unit):
            for _ in range(calls):
                self.revise("0")
        expect(self.get("0"), Statement(calls, statement.orders))


class OnFlotta(LargeValues, FlottaCases):
    _table: Table[Any]

    def reset(self, values: type) -> None:
        self._table = self.new_table("large", values)

    def put(self, key: str, value: Any) -> None:
        self._table.put(key, value)

    def get(self, key: str) -> Any:
        entry = self._table.get(key)
        return None if entry is None else entry.value

    def revise(self, key: str) -> None:
        self._table.update(key, _revise)


class OnPostgres(LargeValues, PostgresCases):
    _adapter: TypeAdapter[Any] | None

    def reset(self, values: type) -> None:
        self.new_table("large", PAIR_COLUMNS)
        self._adapter = None if values is bytes else TypeAdapter(values)

    def put(self, key: str, value: Any) -> None:
        data = value if self._adapter is None else self._adapter.dump_json(value)
        upsert = "INSERT INTO large VALUES (%s, %b) ON CONFLICT (key) DO UPDATE SET value = excluded.value"
        self.sql.execute(upsert, [key, data])

    def get(self, key: str, lock: str = "") -> Any:
        data = self.scalar(f"SELECT value FROM large WHERE key = %s {lock}", key)
        return data if self._adapter is None else self._adapter.validate_json(data)

    def revise(self, key: str) -> None:
        with self.sql.transaction():
            self.put(key, _revise(self.get(key, "FOR UPDATE")))


SYSTEMS: dict[str, type[Cases]] = {"flotta": OnFlotta, "PostgreSQL": OnPostgres}
