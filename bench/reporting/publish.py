"""Publishes the latest results to bench/figures.md and the charts, then updates docs/performance.md and the README
from those tables (`summary.py`).

    python -m bench publish

Only complete runs count, since quick ones leave no record. Records stay on the machine where they were made. A part
without a record here keeps its section and goals on the page, with their date. The text around the marks is written by
hand.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace

from bench import ROOT
from bench.commands import command_parser
from bench.reporting.charts import draw
from bench.reporting.goals import NOT_MEASURED, goal_table
from bench.reporting.records import Result, Table, load_all, merged_facts
from bench.reporting.summary import Figures, filled
from bench.reporting.summary_tables import BLOCKS

PAGE = ROOT / "bench" / "figures.md"
SUMMARIES = [ROOT / "docs" / "performance.md", ROOT / "README.md"]
BEGIN, END = "<!-- measured: begin -->", "<!-- measured: end -->"
TITLES = {
    "everyday": "A Python program, compared with etcd",
    "sdk": "SDK and request ids",
    "requests": "Request types",
    "core": "Comparison with etcd and Redis",
    "idle": "Idle",
    "transports": "Native and grpcio transport",
    "batches": "Batches",
    "failover": "Fail-over",
    "saturation": "Latency under load",
    "shards": "Shards",
    "values": "Value sizes",
    "nodes": "Storage nodes",
    "startup": "Start-up",
    "links": "Links and gRPC streams",
    "embedded": "Embedded database",
    "locks": "Namespaces and locks",
    "watches": "Watches",
    "mirrors": "Mirrors",
    "transactions": "Transactions",
    "regatta": "Armada requests",
    "deletions": "Reads after many deletions",
    "soak": "Soak",
    "soak-ttl": "Soak with expiring keys",
}
CHARTS = {"core": "performance.svg", "saturation": "saturation.svg"}


def section(results: dict[str, Result], published: str = "") -> str:
    """The text between the marks. `published`: the present text."""
    whole = {part: results[part] for part in TITLES if part in results}
    if not whole:
        return published.strip() or "Nothing measured yet."
    bars, sections = _kept(published)
    table = goal_table(merged_facts([*whole.values()])).markdown().splitlines()
    rows = [bars.get(_name(row), row) if NOT_MEASURED in row else row for row in table]
    parts = ["\n".join(rows)]
    for part, title in TITLES.items():
        if part in whole:
            parts.append(_of_part(part, whole[part]))
        elif title in sections:
            parts.append(sections[title])
    return "\n\n".join(parts)


def _of_part(part: str, result: Result) -> str:
    chart = [f"![{TITLES[part]}]({CHARTS[part]})"] if part in CHARTS else []
    tables = [text for table in result.tables if (text := abridged(table))]
    cores, model, kernel = (result.machine[fact] for fact in ("cores", "model", "kernel"))
    measured = f"Measured on {result.when[:10]}, on {cores} cores ({model}, kernel {kernel})."
    return "\n\n".join([f"### {TITLES[part]}", *chart, *tables, measured])


def abridged(table: Table) -> str:
    """The table's Markdown without diagnostic detail, which stays in the records. Empty if nothing is left."""
    if "rate ratio" in table.header or "CPU µs/op of each process" in table.header:
        return ""
    if table.header[0] == "minute":
        return f"**{table.title}**\n\n{table.note}"
    if "growth per hour" in table.header:
        return replace(table, rows=[row for row in table.rows if row[-1] == "GROWS"]).markdown()
    return table.markdown()


def _name(row: str) -> str:
    return row.split("|")[1].strip() if row.startswith("|") else ""


def _kept(published: str) -> tuple[dict[str, str], dict[str, str]]:
    """The goals of the page by name, and its sections by title."""
    head, *sections = re.split(r"(?m)^(?=### )", published)
    bars = {_name(row): row for row in head.splitlines() if row.startswith("|")}
    return bars, {each.partition("\n")[0].removeprefix("### "): each.strip() for each in sections}


def replaced(page: str, results: dict[str, Result]) -> str:
    """The page with new text between its marks."""
    before, begin, rest = page.partition(BEGIN)
    published, end, after = rest.partition(END)
    if not begin or not end:
        raise ValueError(f"the page lacks {BEGIN} … {END}")
    return f"{before}{BEGIN}\n\n{section(results, published)}\n\n{END}{after}"


def main(words: Sequence[str]) -> int:
    command_parser(__name__, __doc__).parse_args(words)
    results = load_all()
    PAGE.write_text(replaced(PAGE.read_text(), results))
    figures = Figures(PAGE.read_text())
    for path in SUMMARIES:
        path.write_text(filled(path.read_text(), figures, BLOCKS))
    for path in [PAGE, *SUMMARIES, *draw(results, PAGE.parent)]:
        print(path.relative_to(ROOT))
    return 0
