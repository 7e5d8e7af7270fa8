"""The chart of the results: Flotta versus etcd and MongoDB."""

from __future__ import annotations

from pathlib import Path

from bench.clients.everyday import ROWS
from bench.harness.stats import spread
from bench.reporting.records import Result
from bench.reporting.svg import Bars, chart
from bench.reporting.tables import by_cell

CHART = "performance.svg"
SYSTEMS = {
    "flotta": "Flotta (3 nodes, 3 coordinators, 1 gateway)",
    "etcd": "etcd (3 members)",
    "mongodb": "MongoDB (3 members)",
}
OPERATIONS = {"read": "get", "put": "put", "swap": "swap", "transact": "transaction", "scan": "scan"}


def draw(result: Result, folder: Path) -> Path | None:
    """Write the chart of a part, if it has one."""
    if result.part == "everyday":
        return _write(folder / CHART, everyday_chart(result))
    return None


def everyday_chart(result: Result) -> str:
    cells, panels = by_cell(result.measures), []
    for title, is_alone in (("one caller", True), ("many callers (number in brackets)", False)):
        calls = {row.cell.operation: row.cell for row in ROWS if (row.cell.concurrency == 1) == is_alone}
        labels = [label if is_alone else f"{label} ({calls[name].concurrency})" for name, label in OPERATIONS.items()]
        series = {
            label: [spread([measure.rate for measure in cells[calls[name].name][system]]) for name in OPERATIONS]
            for system, label in SYSTEMS.items()
            if any(measure.system == system for measure in result.measures)
        }
        panels.append(Bars(title, labels, series))
    note = f"median of the rounds, whiskers: min and max; {result.machine['cores']} cores; {result.when[:10]}"
    return chart("Operations per second of one Python program", note, panels)


def _write(path: Path, text: str) -> Path:
    path.write_text(text)
    return path
