"""The generated blocks of docs/reference/performance.md and the READMEs, as Markdown."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from bench.clients.everyday import ROWS
from bench.conduit import run as conduit
from bench.postgres import metering
from bench.postgres import run as postgres
from bench.queues import run as queues
from bench.reporting.comparisons import Comparison, compare, comparison_tables
from bench.reporting.records import Result, Run, Table
from bench.reporting.tables import quietness

CONDUIT_SECURITY = (
    "Both databases require TLS, also between their servers. Flotta requires a token, and PostgreSQL a password."
)
README_ROWS = {
    "PostgreSQL": {
        "get": "get",
        "put": "put",
        "a job's life": "put, take and acknowledge a job",
        "one article": "a blog's article, over HTTP",
    },
    "etcd": {"get": "get", "put": "put"},
}
"""For each peer, the labels of rows on the Performance page, and their titles in the README."""


def of_page(results: Mapping[str, Result]) -> dict[str, str]:
    """The blocks by name. `results` has the parts of `make bench-page`."""
    (failover,) = results["failover"].tables
    operations = {row.label: compare(results["postgres"], row.cell, "postgres") for row in postgres.ROWS}
    endpoints = {label: compare(results["conduit"], cell, "postgres") for label, cell in conduit.CELLS.items()}
    etcd = {f"{row.label}, {row.cell.concurrency}": compare(results["everyday"], row.cell, "etcd") for row in ROWS}
    measured = _measured([results[part] for part in ("postgres", "conduit", "everyday", "failover")])
    return {
        "run": describe_run([*results.values()]),
        "readme": _readme_table({"PostgreSQL": operations | endpoints, "etcd": etcd}, failover, measured),
        "postgres": comparison_tables(operations, "PostgreSQL"),
        "metering": metering_block(results["metering"]),
        "conduit": f"{CONDUIT_SECURITY}\n\n{comparison_tables(endpoints, 'PostgreSQL')}",
        "etcd": comparison_tables(etcd, "etcd"),
        **_of_queue(results["queue"]),
        "worker": "\n\n".join(_untitled(results["worker"])),
        "fail-over": _failover(failover),
    }


def metering_block(result: Result) -> str:
    return comparison_tables({row.label: compare(result, row.cell, "postgres") for row in metering.ROWS}, "PostgreSQL")


def _untitled(result: Result) -> list[str]:
    return [replace(table, title="").markdown() for table in result.tables]


def describe_run(results: Sequence[Result]) -> str:
    lines = [f"{_origin(results)} {_measured(results)}"]
    if peers := dict.fromkeys(peer for result in results for peer in result.peers):
        lines.append(f"Versions: {', '.join(peers)}.")
    if measures := [measure for result in results for measure in result.measures]:
        lines.append(quietness(measures))
    lines += [f"Error: {error}." for result in results for error in result.errors]
    return "\n".join(lines)


def _origin(results: Sequence[Result]) -> str:
    """A part can be repeated alone, and the checkout can change during a run. An old record names no run."""
    parts_by_run: dict[Run, list[str]] = {}
    for result in results:
        run = replace(result.run, began=result.run.began or result.when)
        parts_by_run.setdefault(run, []).append(f"`{result.part}`")
    if len(parts_by_run) == 1:
        return f"One run of {_code_of(results[0].run)}."
    origins = [f"{', '.join(parts)} from {_code_of(run)}" for run, parts in parts_by_run.items()]
    return f"The parts come from different runs or commits: {'; '.join(origins)}."


def _code_of(run: Run) -> str:
    if not run.commit:
        return "an unknown commit"
    if run.changed_to:
        return f"a checkout that changed from `{run.commit}` to `{run.changed_to}`"
    return f"commit `{run.commit}`"


def _readme_table(by_peer: Mapping[str, Mapping[str, Comparison]], failover: Table, measured: str) -> str:
    rows = [
        [title, peer, *(by_peer[peer][f"{label}, {callers}"].equation() for callers in (1, 32))]
        for peer, titles in README_ROWS.items()
        for label, title in titles.items()
    ]
    kills, median_s, max_s = _failover_figures(failover)
    note = (
        f"**Failover:** after `kill -9` of a storage node, writes resume in {median_s} s "
        f"(median of {kills} kills; max {max_s} s).\n{measured}"
    )
    return Table("", ["per second", "Flotta ÷", "1 caller", "32 callers"], rows, note).markdown()


def _of_queue(result: Result) -> dict[str, str]:
    """The summary omits puts and single jobs, whose rates are in PostgreSQL's table."""
    table = result.tables[0]
    rows = {row[0]: row for row in table.rows}
    kept = [rows[label] for label in (queues.CELERY, queues.WAITING, queues.FINISHED, queues.IDLE)]
    delivery = rows[queues.DELIVERY][table.header.index("measured")]
    summary = Table("", table.header, kept, f"{table.note} A job reaches a waiting consumer in {delivery}.")
    return {"queue": "\n\n".join(_untitled(result)), "queue-summary": summary.markdown()}


def _failover(table: Table) -> str:
    return Table("", ["kills", "median, s", "max, s"], [_failover_figures(table)]).markdown()


def _failover_figures(table: Table) -> list[str]:
    slowest = dict(zip(table.header, table.rows[0], strict=True))
    return [slowest[column] for column in ("count", "p50 s", "max s")]


def _measured(results: Sequence[Result]) -> str:
    days, machine = sorted({result.when[:10] for result in results}), results[0].machine
    return f"Measured on {' and '.join(days)}, on {machine['cores']} cores ({machine['model']})."
