"""KvDB's puts and gets, sent by ghz, compared with etcd: the parts `gets` and `sizes`."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from bench.harness.rounds import Bench, Cell, Plan
from bench.harness.stats import Measure
from bench.harness.systems import Target, etcd, flotta
from bench.reporting.records import Result
from bench.reporting.tables import failures, quietness, rate_table, ratio_table

GETS = [Cell("get", 50, 8), Cell("get", 200, 8)]
SMALL = [Cell("put", 50, 8), Cell("get", 50, 8)]
LARGE = [replace(cell, value_bytes=256 << 10, keys=256) for cell in SMALL]
SMOKE_KEYS = 64


def gets(given: Namespace, folder: Path) -> Result:
    """Gets from a table with 8 shards."""
    return _result("gets", "Gets, 8 shards", _measure(given, folder, 8, GETS))


def sizes(given: Namespace, folder: Path) -> Result:
    """Small values in 64 shards, and values of 256 KiB in 8."""
    measures = [*_measure(given, folder, 64, SMALL), *_measure(given, folder, 8, LARGE)]
    return _result("sizes", "Small values in 64 shards, and large ones in 8", measures)


def _measure(given: Namespace, folder: Path, shards: int, cells: Sequence[Cell]) -> list[Measure]:
    if given.smoke:
        cells = [replace(cell, keys=SMOKE_KEYS) for cell in cells]
    with (
        flotta(folder / f"flotta-{shards}", shards=shards) as ours,
        etcd(folder / f"etcd-{shards}") as theirs,
    ):
        targets: list[Target] = [ours, theirs]
        for target in targets:
            target.pause()
        bench = Bench(folder, Plan(given.rounds, given.seconds, given.calls))
        return bench.run({target.name: (target, cells) for target in targets})


def _result(part: str, title: str, measures: list[Measure]) -> Result:
    tables = [
        rate_table(title, measures, quietness(measures)),
        ratio_table("Flotta ÷ etcd", measures, "flotta", "etcd"),
    ]
    return Result(part, tables, {}, measures, failures(measures))
