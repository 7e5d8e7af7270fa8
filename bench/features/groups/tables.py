"""Many tables: creating, listing and dropping them, and the admin API and console that show them.

Each has one shard, so that a node can hold them all. The peer of an HTTP request is `/livez` of the same service,
which does no work.
"""

from __future__ import annotations

import http.client
import json
from contextlib import closing
from pathlib import Path

from bench.features.cases import PAIR_COLUMNS, TIMEOUT_S, Cases, FlottaCases, PostgresCases, expect

USUAL_TABLES = 10
REQUESTS = 10


class Tables(Cases):
    @property
    def tables(self) -> list[str]:
        return [f"tenant_{number:04}" for number in range(self.inputs.size(USUAL_TABLES))]


class Requests(Tables, FlottaCases):
    def get_repeatedly(self, path: str) -> str:
        """Time requests with an admin key and a console's session. Returns the last body."""
        headers = {"X-Admin-Api-Key": Path(self.server.data, "admin-api-key").read_text().strip()}
        with closing(http.client.HTTPConnection(self.server.admin_address, timeout=TIMEOUT_S)) as connection:

            def send(method: str, target: str) -> tuple[http.client.HTTPResponse, str]:
                connection.request(method, target, headers=headers)
                response = connection.getresponse()
                return response, response.read().decode()

            sign_in = json.loads(send("POST", "/admin/console/codes")[1])["path"]
            headers["Cookie"] = send("GET", f"/{sign_in}")[0].headers["Set-Cookie"].split(";")[0]
            send("GET", path)  # compiles its template
            with self.timed(len(self.tables), f"tables, {REQUESTS} requests"):
                answers = [send("GET", path) for _ in range(REQUESTS)]
        expect({response.status for response, _ in answers}, {200})
        return answers[-1][1]


class OnFlotta(Requests):
    def _existing(self) -> list[str]:
        return sorted({table.name for table in self.client.tables()} & set(self.tables))

    def _create(self) -> None:
        for name in sorted(set(self.tables) - set(self._existing())):
            self.client.create_table(name)

    def _drop(self) -> None:
        for name in self._existing():
            self.client.drop_table(name)

    def time_create(self) -> None:
        self._drop()
        with self.timed(len(self.tables), "tables"):
            self._create()
        expect(self._existing(), self.tables)

    def time_list(self) -> None:
        self._create()
        with self.timed(len(self.tables), "tables"):
            output = self.flotta("table", "list", "--json")  # a narrow terminal shortens the names
        expect([name for name in self.tables if name in output], self.tables)

    def _show(self, path: str, text: str = "tenant_0000") -> None:
        self._create()
        body = self.get_repeatedly(path)
        expect(text if text in body else body, text)

    def time_admin_tables(self) -> None:
        self._show("/admin/tables")

    def time_admin_shards(self) -> None:
        self._create()
        shards = json.loads(self.get_repeatedly("/admin/shards?all_tables=true"))
        expect(len(shards), sum(table.shards for table in self.client.tables()))

    def time_admin_sizes(self) -> None:
        self._show("/admin/sizes")

    def time_admin_status(self) -> None:
        self._show("/admin/status", "nodes")

    def time_console_cluster(self) -> None:
        self._show("/console/", "node-1")

    def time_console_tables(self) -> None:
        self._show("/console/tables")

    def time_drop(self) -> None:
        self._create()
        with self.timed(len(self.tables), "tables"):
            self._drop()
        expect(self._existing(), [])


class OnLivez(Requests):
    def time_admin_tables(self) -> None:
        self.get_repeatedly("/livez")

    time_admin_shards = time_admin_sizes = time_admin_status = time_admin_tables
    time_console_cluster = time_console_tables = time_admin_tables


class OnPostgres(Tables, PostgresCases):
    def _existing(self) -> int:
        return self.count("pg_tables WHERE schemaname = 'public'")

    def _create(self) -> None:
        for name in self.tables:
            self.sql.execute(f"CREATE TABLE IF NOT EXISTS {name} ({PAIR_COLUMNS})")

    def _drop(self) -> None:
        for name in self.tables:
            self.sql.execute(f"DROP TABLE IF EXISTS {name}")

    def time_create(self) -> None:
        self._drop()
        with self.timed(len(self.tables), "tables"):
            self._create()
        expect(self._existing(), len(self.tables))

    def time_list(self) -> None:
        self._create()
        with self.timed(len(self.tables), "tables"):
            output = self.psql(r"\dt+")
        expect([name for name in self.tables if name in output], self.tables)

    def time_drop(self) -> None:
        self._create()
        with self.timed(len(self.tables), "tables"):
            self._drop()
        expect(self._existing(), 0)


SYSTEMS: dict[str, type[Cases]] = {"flotta": OnFlotta, "PostgreSQL": OnPostgres, "/livez": OnLivez}
