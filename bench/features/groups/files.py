"""Loads, exports, backups and restores by the command line. Each time includes the command's start."""

from __future__ import annotations

import csv
import json
import sqlite3
import uuid
from contextlib import closing
from datetime import timedelta
from functools import cached_property
from pathlib import Path

from bench.features.cases import ORDER_COLUMNS, ORDER_TYPES, Cases, FlottaCases, PostgresCases, expect

RETENTION = timedelta(days=18_250)
# With a quote and a separator that never occur, COPY takes each line as one cell.
AS_LINES = r"(FORMAT csv, QUOTE e'\x1e', DELIMITER e'\x1f')"


class Files(Cases):
    """Writes the input files, and checks the output files."""

    @cached_property
    def csv_file(self) -> str:
        with (self.folder / "orders.csv").open("w", newline="", encoding="utf-8") as file:
            writer = csv.DictWriter(file, ORDER_TYPES)
            writer.writeheader()
            writer.writerows(order.record() for order in self.orders)
        return "orders.csv"

    @cached_property
    def json_file(self) -> str:
        (self.folder / "orders.jsonl").write_bytes(b"".join(value + b"\n" for _, value in self.pairs))
        return "orders.jsonl"

    def new_output(self, suffix: str) -> str:
        (self.folder / f"output.{suffix}").unlink(missing_ok=True)
        return f"output.{suffix}"

    def check_output(self, name: str, key_field: str = "id") -> None:
        with (self.folder / name).open(newline="", encoding="utf-8") as file:
            records = csv.DictReader(file) if name.endswith(".csv") else map(json.loads, file)
            expect(sorted(record[key_field] for record in records), sorted(order.id for order in self.orders))


class OnFlotta(Files, FlottaCases):
    def _load(self, *words: str) -> int:
        """Returns the expiry time of the last order."""
        table = self.new_table("loaded", dict)
        with self.timed(len(self.orders), "rows"):
            self.flotta("load", *words, "--table=loaded")
        expect(table.count(everything=True), len(self.orders))
        (entry,) = filter(None, table.get_many([self.orders[-1].id]))
        expect(entry.value, self.orders[-1].record())
        return entry.expire_time_ms

    def time_load_csv(self) -> None:
        self._load(self.csv_file, "--key=id")

    def time_load_expiring(self) -> None:
        expiry_ms = self._load(self.csv_file, "--key=id", "--expire-from=placed", f"--ttl={RETENTION.days}d")
        expect(abs(expiry_ms / 1000 - (self.orders[-1].placed + RETENTION).timestamp()) < 60, True)

    def time_load_jsonl(self) -> None:
        self._load(self.json_file, "--key=id")

    def time_load_pairs(self) -> None:
        lines = (json.dumps({"key": key, "value": value.decode()}) + "\n" for key, value in self.pairs)
        (self.folder / "pairs.jsonl").write_text("".join(lines))
        self._load("pairs.jsonl")

    @cached_property
    def _source(self) -> str:
        return f"--table={self.filled_table('source').name}"

    def _export(self, suffix: str, key_field: str, *words: str) -> None:
        name = self.new_output(suffix)
        source = self._source
        with self.timed(len(self.orders), "rows"):
            self.flotta("export", name, source, *words)
        self.check_output(name, key_field)

    def time_export_csv(self) -> None:
        self._export("csv", "id", "--records")

    def time_export_jsonl(self) -> None:
        self._export("jsonl", "id", "--records")

    def time_export_pairs(self) -> None:
        self._export("jsonl", "key")

    def _back_up(self, source: str) -> str:
        name = uuid.uuid4().hex
        self.flotta("backup", name, source, "--wait")
        return name

    def time_backup(self) -> None:
        source = self._source
        with self.timed(len(self.orders), "rows"):
            name = self._back_up(source)
        self.flotta("check", str(Path(self.server.data, "backups", name)))

    def time_restore(self) -> None:
        name = self._back_up(self._source)
        self.client.drop_table("restored", missing_ok=True)
        with self.timed(len(self.orders), "rows"):
            self.flotta("restore", name, self._source, "--as=restored", "--wait")
        expect([(row.key.decode(), row.value) for row in self.client.table("restored").scan()], sorted(self.pairs))


class OnPostgres(Files, PostgresCases):
    def _load(self, columns: str, copy: str) -> None:
        self.new_table("loaded", columns)
        with self.timed(len(self.orders), "rows"):
            self.psql(rf"\copy {copy}")
        expect(self.count("loaded"), len(self.orders))

    def time_load_csv(self) -> None:
        self._load(ORDER_COLUMNS, f"loaded FROM {self.csv_file} (FORMAT csv, HEADER)")

    time_load_expiring = time_load_csv

    def time_load_jsonl(self) -> None:
        columns = "document jsonb, id text PRIMARY KEY GENERATED ALWAYS AS (document ->> 'id') STORED"
        self._load(columns, f"loaded (document) FROM {self.json_file} {AS_LINES}")

    time_load_pairs = time_load_jsonl

    @cached_property
    def _source(self) -> str:
        return self.fill_with_orders("source")

    def _export(self, suffix: str, source: str, options: str) -> None:
        name = self.new_output(suffix)
        with self.timed(len(self.orders), "rows"):
            self.psql(rf"\copy {source} TO {name} {options}")
        self.check_output(name)

    def time_export_csv(self) -> None:
        self._export("csv", self._source, "(FORMAT csv, HEADER)")

    def time_export_jsonl(self) -> None:
        self._export("jsonl", f"(SELECT to_json(s) FROM {self._source} s)", AS_LINES)

    time_export_pairs = time_export_jsonl

    def _dump(self, table: str) -> None:
        self.tool("pg_dump", f"--table={table}", "--format=custom", "--compress=0", "--file=dump")

    def time_backup(self) -> None:
        table = self._source
        with self.timed(len(self.orders), "rows"):
            self._dump(table)
        expect(self.orders[-1].id.encode() in (self.folder / "dump").read_bytes(), True)

    def time_restore(self) -> None:
        self._dump(self._source)
        self.sql.execute(f"DROP TABLE {self._source}")
        with self.timed(len(self.orders), "rows"):
            self.tool("pg_restore", "dump")
        expect(self.count(self._source), len(self.orders))


class OnSqliteUtils(Files):
    def time_load_jsonl(self) -> None:
        source = self.json_file
        name = self.new_output("db")
        with self.timed(len(self.orders), "rows"):
            self.python("-m", "sqlite_utils", "insert", name, "loaded", source, "--nl", "--pk=id")
        with closing(sqlite3.connect(self.folder / name)) as database:
            expect(database.execute("SELECT count(*) FROM loaded").fetchone(), (len(self.orders),))


SYSTEMS: dict[str, type[Cases]] = {"flotta": OnFlotta, "PostgreSQL": OnPostgres, "sqlite-utils": OnSqliteUtils}
