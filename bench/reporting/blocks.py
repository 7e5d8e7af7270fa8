"""The generated blocks of docs/reference/performance.md and the READMEs, as Markdown."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from bench.clients import everyday
from bench.conduit import run as conduit
from bench.postgres import metering
from bench.postgres import run as postgres
from bench.queues import run as queues
from bench.reporting.comparisons import compare, comparison_tables, milliseconds, rate
from bench.reporting.records import Result, Run, Table
from bench.reporting.tables import quietness

CONDUIT_SECURITY = (
    "Both databases require TLS, also between their servers. Flotta requires a token, and PostgreSQL a password."
)
NOT_PUBLISHED = "The published run did not measure this part."
POSTGRES = {"postgres": "PostgreSQL"}
EVERYDAY_CELLS = {f"{row.label}, {row.cell.concurrency}": row.cell for row in everyday.ROWS}
POSTGRES_CELLS = {row.label: row.cell for row in postgres.ROWS}
README_ROWS = {
    "get, 1": "get, 1",
    "get, 32": "get, 32",
    "put, 1": "put, 1",
    "put, 32": "put, 32",
    "read two keys and write both, 32": "transaction on two keys, 32",
    "index page of 20, 32": "20 rows by an index, 32",
    "a job's life, 32": "put, take and acknowledge a job, 32",
}
"""The labels of rows on the Performance page, and their titles in the README."""


def of_page(results: Mapping[str, Result]) -> dict[str, str]:
    """The blocks by name. `results` has the parts of `make bench-page`."""
    endpoints = comparison_tables(results["conduit"], conduit.CELLS, POSTGRES)
    blocks = {
        "run": describe_run([*results.values()]),
        "readme": _readme_table(results),
        "postgres": comparison_tables(results["postgres"], POSTGRES_CELLS, POSTGRES),
        "metering": comparison_tables(results["metering"], {row.label: row.cell for row in metering.ROWS}, POSTGRES),
        "conduit": f"{CONDUIT_SECURITY}\n\n{endpoints}",
        "everyday": comparison_tables(results["everyday"], EVERYDAY_CELLS, measured_peers(results["everyday"])),
        **_of_queue(results["queue"]),
        "worker": "\n\n".join(_untitled(results["worker"])),
        "fail-over": _failover(results["failover"].tables[0]),
        "features": NOT_PUBLISHED,
        "features-summary": NOT_PUBLISHED,
    }
    if "features" in results:
        blocks["features"], blocks["features-summary"] = _untitled(results["features"])
    return blocks


def measured_peers(result: Result) -> dict[str, str]:
    """The peers that a record of the part `everyday` has."""
    systems = {measure.system for measure in result.measures}
    return {system: title for system, title in everyday.PEERS.items() if system in systems}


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


def _readme_table(results: Mapping[str, Result]) -> str:
    """Where both parts have a call, Flotta's rate is that of `everyday`."""
    columns = {title: ("everyday", EVERYDAY_CELLS, peer) for peer, title in measured_peers(results["everyday"]).items()}
    columns["PostgreSQL"] = ("postgres", POSTGRES_CELLS, "postgres")
    rows = []
    for label, title in README_ROWS.items():
        pairs = [
            compare(results[part], cells[label], peer) if label in cells else None
            for part, cells, peer in columns.values()
        ]
        ours = next(pair.ours for pair in pairs if pair is not None)
        rows.append([title, rate(ours), *("–" if pair is None else pair.ratio() for pair in pairs)])
    _, median_s, _ = _failover_figures(results["failover"].tables[0])
    note = (
        "Brackets show the range of the rounds. The ratios to PostgreSQL come from separate rounds, with typed rows.\n"
        f"After `kill -9` of a storage node, writes resume in {median_s} s (median).\n"
        f"{_measured([results[part] for part in ('everyday', 'postgres', 'failover')])}"
    )
    header = ["operation, callers", "Flotta, per second", *(f"÷ {title}" for title in columns)]
    return Table("", header, rows, note).markdown()


def _of_queue(result: Result) -> dict[str, str]:
    """The ratios to plain puts and the CPU times go to bench/README.md, and the other rows to the page."""
    ratios, costs = (replace(table, title="") for table in result.tables)
    of_puts = [row for row in ratios.rows if row[0] in (queues.RATE, queues.BATCHED)]
    details = replace(ratios, rows=of_puts, note="")
    summary = replace(ratios, rows=[row for row in ratios.rows if row not in of_puts])
    return {"queue": f"{details.markdown()}\n\n{costs.markdown()}", "queue-summary": summary.markdown()}


def _failover(table: Table) -> str:
    return Table("", ["kills", "median, s", "max, s"], [_failover_figures(table)]).markdown()


def _failover_figures(table: Table) -> list[str]:
    slowest = dict(zip(table.header, table.rows[0], strict=True))
    return [slowest[column] for column in ("count", "p50 s", "max s")]


def _measured(results: Sequence[Result]) -> str:
    days = sorted({result.when[:10] for result in results})
    machine = results[0].machine
    hardware = f"{machine['cores']} cores ({machine['model']})"
    if "disk" in machine:  # a record is published with the facts that it has
        disk = f"{machine['disk']} (fsync: {milliseconds(machine['fsync_ms'])} ms)"
        hardware += f", {machine['memory_gib']} GiB of memory, and {disk}"
    return f"Measured on {' and '.join(days)}, on {hardware}."
