"""The part `conduit`: three endpoints of examples/conduit over HTTP, compared with the same ones on PostgreSQL.

A blog is read far more than it is written. A visit starts at one of the home page's two lists, and leads to articles.
The rounds begin only if both applications return the same bytes for a sample of requests.
"""

from __future__ import annotations

import contextlib
import os
import secrets
import signal
import sys
from argparse import Namespace
from collections.abc import Iterator, Mapping
from pathlib import Path

from bench import ROOT
from bench.clients.locks import by_program, program_table
from bench.harness.machine import wait_for_port
from bench.harness.programs import Call, Programs
from bench.harness.rounds import Bench, Plan
from bench.harness.stats import Measure
from bench.harness.systems import Target, flotta, processes
from bench.postgres.cluster import postgres
from bench.postgres.run import SMOKE_CALLS, ServiceWithClient
from bench.reporting.records import Result
from bench.reporting.tables import failures, process_table
from scripts.free_ports import free_base_port

PROGRAMS = "bench.conduit.visitors"
APPS = {"flotta": "conduit.app:app", "postgres": "bench.conduit.postgres_app:app"}
ARTICLES = 5_000
SMOKE_ARTICLES = 300
ENDPOINTS = {"newest": "newest articles", "feed": "feed", "article": "one article"}
CELLS = {
    f"{label}, {callers}": Call(operation, callers, keys=0)
    for operation, label in ENDPOINTS.items()
    for callers in (1, 32)
}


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
    plan = Plan(given.rounds, given.seconds, SMOKE_CALLS if given.smoke else given.calls)
    articles = SMOKE_ARTICLES if given.smoke else ARTICLES
    with (
        flotta(folder / "cluster", shards=1, coordinators=given.coordinators, transport=given.transport) as cluster,
        postgres(folder / "postgres") as server,
    ):
        cluster_url = f"flotta://{cluster.address}"
        variables = {
            "PYTHONPATH": f"{ROOT / 'examples' / 'conduit'}{os.pathsep}{ROOT}",
            "CONDUIT_SECRET": secrets.token_hex(32),
            "FLOTTA_URL": cluster_url,
            "BENCH_POSTGRES_URL": server.url,
        }
        with _website(cluster, folder, variables) as ours, _website(server, folder, variables) as theirs:
            require_equal(_prepare(ours, cluster_url, articles), _prepare(theirs, server.url, articles))
            cells = {site.name: (site, [*CELLS.values()]) for site in (ours, theirs)}
            measures = Bench(folder, plan, {"program": by_program}).run(cells)
    return result_of(measures)


@contextlib.contextmanager
def _website(database: Target, parent: Path, variables: Mapping[str, str]) -> Iterator[Programs]:
    """One uvicorn process, and the program of its visitors."""
    folder = parent / f"{database.name}-website"
    folder.mkdir()
    port = free_base_port()
    command = ["env", *(f"{name}={value}" for name, value in variables.items()), sys.executable, "-m", "uvicorn"]
    command += [APPS[database.name], "--host=127.0.0.1", f"--port={port}", "--no-access-log"]
    with processes(folder, {"web": command}) as pids:
        site = ServiceWithClient(folder, Website(pids, port, database), PROGRAMS, variables=variables)
        try:
            site.start()
            wait_for_port(port)
            yield site
        except SystemExit:
            print(f"{folder.name}: {(folder / 'web.log').read_text()[-2000:]}", file=sys.stderr)
            raise
        finally:
            site.kill()
            database.resume()  # the web server waits for its connections to close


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
        process_table("CPU time by process", measures, [*APPS]),
    ]
    return Result("conduit", tables, {}, measures, failures(measures))
