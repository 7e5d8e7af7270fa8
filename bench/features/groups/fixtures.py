"""A pytest run whose tests each start with the same rows, and add one.

Flotta's fixture starts its server, which counts as the client. PostgreSQL is already running.
"""

from __future__ import annotations

from abc import ABC, abstractmethod

from bench.features.cases import Cases, PostgresCases, expect

USUAL_TESTS = 10

FLOTTA_TESTS = """
import pytest

pytest_plugins = ["flotta_pytest"]

@pytest.fixture(scope="session")
def flotta_schema():
    def set_up(client):
        client.create_table("seeded", shards={shards})
        client.table("seeded", dict).put_many({{str(n): {{"rank": n}} for n in range({rows})}})
    return set_up if {rows} else None

@pytest.mark.parametrize("number", range({tests}))
def test_starts_with_the_seed(flotta_client, number):
    table = flotta_client.table("seeded" if {rows} else "default", dict)
    table.put(f"added-{{number}}", {{"rank": -1}})
    assert table.count(everything=True) == {rows} + 1
"""
POSTGRES_TESTS = """
import psycopg
import pytest

@pytest.fixture(scope="session")
def connection():
    with psycopg.connect({url!r}, autocommit=True) as connection:
        connection.execute("CREATE TABLE IF NOT EXISTS seeded (key text PRIMARY KEY, rank int)")
        yield connection

@pytest.fixture
def database(connection):
    connection.execute("TRUNCATE seeded; INSERT INTO seeded SELECT n, n FROM generate_series(1, {rows}) n")
    return connection

@pytest.mark.parametrize("number", range({tests}))
def test_starts_with_the_seed(database, number):
    database.execute("INSERT INTO seeded VALUES (%s, -1)", [f"added-{{number}}"])
    assert database.execute("SELECT count(*) FROM seeded").fetchone() == ({rows} + 1,)
"""


class Fixtures(Cases, ABC):
    @abstractmethod
    def source(self, tests: int, rows: int) -> str: ...

    def environment(self) -> dict[str, str]:
        return super().environment() | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": ""}

    def _run(self, rows: int) -> None:
        tests = self.inputs.size(USUAL_TESTS)
        name = f"test_with_{rows}_rows.py"
        (self.folder / name).write_text(self.source(tests, rows))
        with self.timed(tests, "tests"):
            output = self.python("-m", "pytest", "--quiet", "--basetemp=temporary", name)
        expect(output.splitlines()[-1].split()[:2], [str(tests), "passed"])

    def time_empty(self) -> None:
        self._run(0)

    def time_1000_rows(self) -> None:
        self._run(1_000)


class OnFlotta(Fixtures):
    def source(self, tests: int, rows: int) -> str:
        return FLOTTA_TESTS.format(tests=tests, rows=rows, shards=self.inputs.shards)


class OnPostgres(Fixtures, PostgresCases):
    def source(self, tests: int, rows: int) -> str:
        return POSTGRES_TESTS.format(tests=tests, rows=rows, url=self.server.address)


SYSTEMS: dict[str, type[Cases]] = {"flotta": OnFlotta, "PostgreSQL": OnPostgres}
