"""The part `conduit`: four endpoints of examples/conduit over HTTP, compared with the same ones on PostgreSQL.

A blog is read far more than it is written. A visit starts at one of the home page's two lists, and leads to articles,
some of which become favorites. Both databases require TLS on all connections, and a token or a password.
The rounds begin only if all applications return the same bytes for a sample of requests.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import secrets
import signal
import sys
from argparse import Namespace
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

from bench import ROOT
from bench.clients.client_runs import by_program, program_table
from bench.harness.certificates import Certificates, make_certificates
from bench.harness.checkouts import OTHER, OURS, checkouts, python_of
from bench.harness.machine import wait_for_port
from bench.harness.programs import Call, Programs
from bench.harness.rounds import Bench, Plan
from bench.harness.stats import Measure, ratios
from bench.harness.systems import Target, flotta, processes
from bench.postgres.cluster import postgres
from bench.postgres.run import SMOKE_CALLS, ServiceWithClient
from bench.reporting.records import Result, Table
from bench.reporting.tables import by_cell, failures, process_table
from scripts.free_ports import free_base_port

PROGRAMS = "bench.conduit.visitors"
APPS = {"flotta": "conduit.app:app", "postgres": "bench.conduit.postgres_app:app"}
URL_VARIABLES = {"flotta": "FLOTTA_URL", "postgres": "BENCH_POSTGRES_URL"}
ARTICLES = 5_000
SMOKE_ARTICLES = 300
PROBE_CALLS_PER_CLIENT = 2  # a request takes as long as dozens of gets
ENDPOINTS = {"newest": "newest articles", "feed": "feed", "article": "one article", "favorite": "add a favorite"}
CELLS = {
    f"{label}, {callers}": Call(operation, callers, keys=0)
    for operation, label in ENDPOINTS.items()
    for callers in (1, 32)
}


class Database(NamedTuple):
    servers: Target
    kind: str  # a key of `APPS`
    url: str
    checkout: Path | None = None  # another one, whose SDK and example run


class Website(Target):
    """A web server and its database. Both count as servers."""

    def __init__(self, pids: dict[str, int], port: int, database: Target) -> None:
        super().__init__(pids)
        self.name = database.name
        self._port = port
        self._database = database

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self._port}"

    def cpu_s(self) -> dict[str, float]:
        return super().cpu_s() | self._database.cpu_s()

    def pause(self) -> None:
        super().pause()
        self._database.pause()

    def resume(self) -> None:
        self._database.resume()
        os.kill(self.pids["web"], signal.SIGCONT)


def run(given: Namespace, folder: Path) -> Result:
    plan = Plan(given.rounds, given.seconds, SMOKE_CALLS if given.smoke else given.calls, PROBE_CALLS_PER_CLIENT)
    articles = SMOKE_ARTICLES if given.smoke else ARTICLES
    certificates = make_certificates(folder / "certificates")
    with contextlib.ExitStack() as stack:
        databases = [
            stack.enter_context(_cluster(folder / name, checkout, certificates, given))
            for name, checkout in checkouts(given).items()
        ]
        server = stack.enter_context(postgres(folder / "postgres", certificates=certificates))
        databases.append(Database(server, "postgres", server.url))
        sites = [stack.enter_context(_website(database, folder)) for database in databases]
        *ours, theirs = [
            _prepare(site, database.url, articles) for site, database in zip(sites, databases, strict=True)
        ]
        for responses in ours:
            require_equal(responses, theirs)
        cells = {site.name: (site, [*CELLS.values()]) for site in sites}
        measures = Bench(folder, plan, {"program": by_program}).run(cells)
    return result_of(measures)


@contextlib.contextmanager
def _cluster(folder: Path, checkout: Path | None, certificates: Certificates, given: Namespace) -> Iterator[Database]:
    """It has the name of its folder."""
    options = {"coordinators": given.coordinators, "checkout": checkout}
    with flotta(folder, shards=1, variables=certificates.flotta_variables(), **options) as cluster:
        cluster.name = folder.name
        token = cluster.add_credential("conduit", "admin")
        cluster.deny_anonymous()
        yield Database(cluster, "flotta", cluster.url(token), checkout)


@contextlib.contextmanager
def _website(database: Database, parent: Path) -> Iterator[Programs]:
    """One uvicorn process, and the program of its visitors."""
    folder = parent / f"{database.servers.name}-website"
    folder.mkdir()
    port = free_base_port()
    variables = {
        "PYTHONPATH": str((database.checkout or ROOT) / "examples" / "conduit"),
        "CONDUIT_SECRET": secrets.token_hex(32),
        URL_VARIABLES[database.kind]: database.url,
    }
    command = ["env", *(f"{name}={value}" for name, value in variables.items()), python_of(database.checkout)]
    command += ["-m", "uvicorn", APPS[database.kind], f"--app-dir={ROOT}"]
    command += ["--host=127.0.0.1", f"--port={port}", "--no-access-log"]
    with processes(folder, {"web": command}) as pids:
        site = ServiceWithClient(folder, Website(pids, port, database.servers), PROGRAMS, database.kind, variables)
        try:
            site.start()
            wait_for_port(port)
            yield site
        except SystemExit:
            print(f"{folder.name}: {(folder / 'web.log').read_text()[-2000:]}", file=sys.stderr)
            raise
        finally:
            site.kill()
            database.servers.resume()  # the web server waits for its connections to close


def _prepare(site: Programs, url: str, articles: int) -> dict[str, str]:
    """Store the blog, and return sample responses. The site is paused afterwards."""
    visitors = site.programs["program"]
    visitors.ask("store", url=url, articles=articles)
    site.resume()
    responses: dict[str, str] = visitors.ask("responses")
    site.pause()
    return responses


def require_equal(ours: Mapping[str, str], theirs: Mapping[str, str]) -> None:
    for request, body in ours.items():
        if body != theirs[request]:
            raise SystemExit(f"error: the responses to {request} differ\nFlotta: {body}\nPostgreSQL: {theirs[request]}")


def result_of(measures: list[Measure]) -> Result:
    tables = [
        program_table("Conduit over HTTP, with Flotta and with PostgreSQL", measures),
        process_table("CPU time by process", measures, [OURS, OTHER, "postgres"]),
        _ratio_table(measures),
    ]
    return Result("conduit", tables, {}, measures, failures(measures))


def _ratio_table(measures: list[Measure]) -> Table:
    rows = []
    for cell, systems in by_cell(measures).items():
        for ours, theirs in itertools.combinations(systems, 2):
            pair = [ratios(systems[ours], systems[theirs], figure) for figure in ("rate", "servers_cpu_us")]
            rows.append([cell, f"{ours} ÷ {theirs}", *(ratio.text() if ratio else "–" for ratio in pair)])
    return Table("Ratios within the rounds", ["workload", "systems", "rate", "servers' CPU"], rows)
