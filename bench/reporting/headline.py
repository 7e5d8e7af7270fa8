"""The table that `make bench` ends with: the main ratios, and whether each meets its goal."""

from __future__ import annotations

import math
from collections.abc import Mapping

from bench.clients.everyday import ROWS
from bench.cluster.scale_out import NINE_BY_THREE
from bench.harness.stats import Spread, ratios
from bench.reporting.goals import NOT_MEASURED
from bench.reporting.records import Result, Table
from bench.reporting.tables import by_cell
from bench.throughput.kvdb import GETS, LARGE, SMALL

PARTS = ("everyday", "gets", "sizes", "scale-out")
# Part, label, workload, min rate and max CPU time, both as ratios to etcd.
VERSUS_ETCD = [
    *(("everyday", row.label, row.cell, row.rate_min, row.cpu_max) for row in ROWS),
    ("gets", "KvDB's get by ghz, 8 shards", GETS[0], 1.05, 0.7),
    ("gets", "KvDB's get by ghz, 8 shards", GETS[1], 1.3, 0.7),
    ("sizes", "KvDB's put by ghz, 64 shards", SMALL[0], 1.1, math.inf),
    *(("sizes", f"KvDB's {cell.operation} by ghz, 256 KiB", cell, 1.0, math.inf) for cell in LARGE),
]
NINE_BY_THREE_MIN = 2.5


def headline_table(results: Mapping[str, Result]) -> Table:
    rows = []
    for part, label, cell, rate_min, cpu_max in VERSUS_ETCD:
        systems = by_cell(results[part].measures if part in results else []).get(cell.name, {})
        ours, theirs = systems.get("flotta", []), systems.get("etcd", [])
        rate, cpu = ratios(ours, theirs, "rate"), ratios(ours, theirs, "servers_cpu_us")
        verdict = _verdict(rate.middle >= rate_min and cpu.middle <= cpu_max) if rate and cpu else NOT_MEASURED
        goal = "; ".join(f"{limit:g}" for limit in (rate_min, cpu_max) if limit < math.inf)
        rows.append([f"{label}, {cell.concurrency}", _text(rate), _text(cpu), goal, verdict])
    gain = results["scale-out"].facts.get(NINE_BY_THREE) if "scale-out" in results else None
    verdict = _verdict(gain.middle >= NINE_BY_THREE_MIN) if gain else NOT_MEASURED
    rows.append([NINE_BY_THREE, _text(gain), "–", f"{NINE_BY_THREE_MIN:g}", verdict])
    header = ["operation, callers", "rate", "servers' CPU", "goal: min rate; max CPU", "result"]
    note = "Records: " + ", ".join(f"{part} {results[part].when}" for part in PARTS if part in results)
    return Table("Flotta ÷ etcd, and scale-out: median of the rounds (min–max)", header, rows, note)


def _verdict(is_met: bool) -> str:
    return "met" if is_met else "NOT MET"


def _text(ratio: Spread | None) -> str:
    return ratio.text() if ratio else "–"
