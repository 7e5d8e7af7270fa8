"""The generated blocks of docs/reference/performance.md and the READMEs, as Markdown."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace
from statistics import median

from bench.clients.everyday import ROWS
from bench.conduit import run as conduit
from bench.harness.rounds import Cell
from bench.harness.stats import Measure, ratios
from bench.postgres import run as postgres
from bench.queues import run as queues
from bench.reporting.records import Result, Table
from bench.reporting.tables import by_cell, quietness
from bench.soak.minutes import GETS, HEADER, IDS, QUEUE, RATE
from bench.throughput import kvdb

OF_SOAK = {
    RATE: "keys/s at the end ÷ in minute 2",
    GETS: "median get latency at the end ÷ in minute 2",
    IDS: "keys/s with request ids ÷ without",
    QUEUE: "time to poll an empty queue at the end ÷ after 1,000 jobs",
}


def of_page(results: Mapping[str, Result]) -> dict[str, str]:
    """The blocks by name. `results` has the parts of `make bench-page`."""
    (failover,) = results["failover"].tables
    return {
        "run": describe_run([*results.values()]),
        **of_postgres(results["postgres"]),
        **of_conduit(results["conduit"]),
        **_of_etcd(results["everyday"]),
        **of_queue(results["queue"]),
        **of_worker(results["worker"]),
        "fail-over": _failover(failover),
    }


def of_more(results: Mapping[str, Result]) -> dict[str, str]:
    """`results` has the other parts of `make bench`."""
    by_ghz = [
        (f"{cell.operation}, {label}, {cell.concurrency}", results[part], cell)
        for part, label, cells in (
            ("gets", "8 shards", kvdb.GETS),
            ("sizes", "64 shards", kvdb.SMALL),
            ("sizes", "8 shards, 256 KiB", kvdb.LARGE),
        )
        for cell in cells
    ]
    (scale_out,) = results["scale-out"].tables
    (requests,) = results["requests"].tables
    return {
        "more-run": describe_run([*results.values()]),
        "scale-out": replace(scale_out, note="").markdown() if scale_out.rows else scale_out.note,
        "requests": _columns(requests, "client", "request", "rate ÷ plain", "CPU ÷ plain"),
        "ghz": _versus(by_ghz, "etcd", "etcd"),
        "cross-shard": "\n\n".join(_untitled(results["cross-shard"])),
        **dict(zip(("scans", "redis"), _untitled(results["sharded"]), strict=True)),
    }


def _untitled(result: Result) -> list[str]:
    return [replace(table, title="").markdown() for table in result.tables]


def describe_run(results: Sequence[Result]) -> str:
    """Counts the runs, since a part can be repeated alone. A record of an earlier release names no run."""
    starts = {result.run.began or result.when for result in results}
    runs = "One run" if len(starts) == 1 else f"{len(starts)} separate runs"
    commits = sorted({f"`{result.run.commit or 'unknown'}`" for result in results})
    lines = [f"{runs} of commit {' and '.join(commits)}. {_measured(results)}"]
    if peers := dict.fromkeys(peer for result in results for peer in result.peers):
        lines.append(f"Versions: {', '.join(peers)}.")
    if measures := [measure for result in results for measure in result.measures]:
        lines.append(quietness(measures))
    lines += [f"Error: {error}." for result in results for error in result.errors]
    return "\n".join(lines)


def of_postgres(result: Result) -> dict[str, str]:
    table = _versus([(row.label, result, row.cell) for row in postgres.ROWS], "postgres", "PostgreSQL")
    cells = [row.cell for row in postgres.ROWS]
    summary = (
        f"On rows, index queries and jobs, Flotta reaches {_ratio_range(result, cells, 32)} times the rate of a "
        f"replicated PostgreSQL with 32 concurrent requests,\n"
        f"and {_ratio_range(result, cells, 1)} times with one request at a time.\n"
        f"{_concurrent_rates(result)} {_measured([result])}"
    )
    return {"postgres": table, "readme-postgres": summary}


def of_conduit(result: Result) -> dict[str, str]:
    table = _versus([(label, result, cell) for label, cell in conduit.CELLS.items()], "postgres", "PostgreSQL")
    summary = (
        f"The main endpoints of the example blog reach {_ratio_range(result, [*conduit.CELLS.values()], 32)} times "
        "their rate on PostgreSQL, with 32 concurrent requests."
    )
    setup = "Both databases require TLS, also between their servers, and a token or a password."
    return {"conduit": f"{table}\n\n{setup}", "readme-conduit": summary}


def _ratio_range(result: Result, cells: Sequence[Cell], callers: int) -> str:
    """The min and max of the table's ratios to PostgreSQL."""
    texts = [_rate_ratio(result, cell, "postgres") for cell in cells if cell.concurrency == callers]
    return f"{min(texts, key=float)} to {max(texts, key=float)}"


def _of_etcd(result: Result) -> dict[str, str]:
    """The summary has only the ratio of an operation whose rate is in PostgreSQL's table."""
    shown = [row.cell for row in postgres.ROWS]
    workloads = [(f"{row.label}, {row.cell.concurrency}", result, row.cell) for row in ROWS]
    return {
        "programs": _versus(workloads, "etcd", "etcd"),
        "etcd-summary": _versus(workloads, "etcd", "etcd", ratios_only=shown),
    }


def of_queue(result: Result) -> dict[str, str]:
    """The summary omits puts and single jobs, whose rates are in PostgreSQL's table."""
    table = result.tables[0]
    rows = {row[0]: row for row in table.rows}
    kept = [rows[label] for label in (queues.CELERY, queues.WAITING, queues.FINISHED, queues.IDLE)]
    delivery = rows[queues.DELIVERY][table.header.index("measured")]
    summary = Table("", table.header, kept, f"{table.note} A job reaches a waiting consumer in {delivery}.")
    return {"queue": "\n\n".join(_untitled(result)), "queue-summary": summary.markdown()}


def of_worker(result: Result) -> dict[str, str]:
    return {"worker": "\n\n".join(_untitled(result))}


def of_soak(result: Result) -> dict[str, str]:
    (minutes,) = (table for table in result.tables if table.header == HEADER)
    rows = [[label, f"{result.facts[fact].middle:.2f}"] for fact, label in OF_SOAK.items()]
    outcome = "No call failed, no write was lost, and no process exceeded its allowed growth."
    if result.errors:
        outcome = f"The run failed: {'; '.join(result.errors)}."
    table = Table("", [f"{len(minutes.rows)} minutes", "ratio"], rows)
    return {"soak": f"{table.markdown()}\n\n{outcome} {_measured([result])}"}


def _concurrent_rates(result: Result) -> str:
    cells = by_cell(result.measures)
    puts = cells["put c=32"]
    gets = cells["read c=32"]
    put_rate = rounded(_median(puts["flotta"], "rate"))
    get_rate = rounded(_median(gets["flotta"], "rate"))
    return f"With 32, one Python program writes {put_rate} values per second and reads {get_rate}."


def _rate_ratio(result: Result, cell: Cell, peer: str) -> str:
    """The median of the rounds' ratios, which can differ from the ratio of the median rates."""
    systems = by_cell(result.measures)[cell.name]
    ratio = ratios(systems["flotta"], systems[peer], "rate")
    return f"{ratio.middle:.2f}" if ratio else "–"


def _versus(
    workloads: Sequence[tuple[str, Result, Cell]], peer: str, title: str, ratios_only: Sequence[Cell] = ()
) -> str:
    rows = []
    for label, result, cell in workloads:
        systems = by_cell(result.measures)[cell.name]
        ours = systems["flotta"]
        theirs = systems[peer]
        cpu = ratios(ours, theirs, "servers_cpu_us")
        rate = rounded(_median(ours, "rate"))
        details = [_latency(ours), _latency(theirs), rounded(_median(ours, "servers_cpu_us"))]
        if cell in ratios_only:
            rate = ""
            details = [""] * len(details)
        rows.append([label, rate, _rate_ratio(result, cell, peer), *details, f"{cpu.middle:.2f}" if cpu else "–"])
    header = ["per second", f"rate ÷ {title}", "latency, ms", f"{title}'s latency", "server CPU, µs", f"CPU ÷ {title}"]
    return Table("", ["operation, callers", *header], rows).markdown()


def _failover(table: Table) -> str:
    slowest = dict(zip(table.header, table.rows[0], strict=True))
    row = [slowest[column] for column in ("count", "p50 s", "max s")]
    return Table("", ["kills", "median, s", "max, s"], [row]).markdown()


def _columns(table: Table, *names: str) -> str:
    """The table with only the given columns, and without the spreads."""
    rows = [[row[table.header.index(name)].partition(" (")[0] for name in names] for row in table.rows]
    return Table("", [*names], rows).markdown()


def _measured(results: Sequence[Result]) -> str:
    days, machine = sorted({result.when[:10] for result in results}), results[0].machine
    return f"Measured on {' and '.join(days)}, on {machine['cores']} cores ({machine['model']})."


def _median(rounds: Sequence[Measure], figure: str) -> float:
    return float(median(getattr(measure, figure) for measure in rounds))


def _latency(rounds: Sequence[Measure]) -> str:
    return " / ".join(milliseconds(_median(rounds, figure)) for figure in ("p50_ms", "p99_ms"))


def rounded(value: float) -> str:
    """Rounded to hundreds from 1,000 on, and to tens from 100 on."""
    step = 100 if value >= 1_000 else 10 if value >= 100 else 1
    return f"{math.floor(value / step + 0.5) * step:,}"


def milliseconds(value: float) -> str:
    if value < 0.05:
        return "< 0.1"
    return f"{value:.1f}" if value < 9.95 else rounded(value)
