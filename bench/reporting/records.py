"""The results of the benchmark's parts: tables for people, facts for the goals, and raw measures.

Each part writes one JSON file under bench/results, so it can be run again alone. A fact is a median with its min and
max; all three are equal if it was measured once.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from bench import ROOT
from bench.harness.machine import describe
from bench.harness.stats import Measure, Spread

RESULTS = ROOT / "bench" / "results"
QUICK = "quick"  # a run with settings other than the part's own, which is no record


@dataclass(frozen=True)
class Table:
    """A table of text. The first column names the row."""

    title: str
    header: list[str]
    rows: list[list[str]]
    note: str = ""

    def text(self) -> str:
        """For the screen, with aligned columns."""
        lines = [self.header, *self.rows]
        columns = [[line[number] for line in lines] for number in range(len(self.header))]
        aligned = zip(*[_aligned(column) for column in columns], strict=True)
        return "\n".join(
            [
                self.title,
                *(("  " + "  ".join(line)).rstrip() for line in aligned),
                *([f"  {self.note}"] if self.note else []),
            ]
        )

    def markdown(self) -> str:
        """For pages of the manual."""
        lines = [f"| {' | '.join(self.header)} |", f"|{'---|' * len(self.header)}"]
        lines += [f"| {' | '.join(row)} |" for row in self.rows]
        return "\n\n".join(filter(None, [self.title and f"**{self.title}**", "\n".join(lines), self.note]))


@dataclass(frozen=True)
class Run:
    """One execution of `python -m bench run`."""

    began: str = ""
    commit: str = ""
    changed_to: str = ""  # the checkout's commit at the end of a part, once that has differed from `commit`


@dataclass(frozen=True)
class Result:
    """The result of one part."""

    part: str
    tables: list[Table]
    facts: dict[str, Spread]
    measures: list[Measure] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)
    when: str = ""
    machine: dict[str, Any] = field(default_factory=dict)
    run: Run = Run()
    peers: list[str] = field(default_factory=list)  # names with versions

    def text(self) -> str:
        return "\n\n".join(table.text() for table in self.tables)


def _aligned(column: Sequence[str]) -> list[str]:
    width, numbers = max(map(len, column)), all(cell[:1].isdigit() for cell in column[1:])
    return [cell.rjust(width) if numbers else cell.ljust(width) for cell in column]


def save(result: Result, folder: Path = RESULTS) -> Result:
    """Write the result, with its time and the machine."""
    folder.mkdir(parents=True, exist_ok=True)
    when = datetime.now(UTC).isoformat(timespec="seconds")
    content = {**asdict(result), "when": when, "machine": describe()}
    (folder / f"{result.part}.json").write_text(json.dumps(content, indent=1, ensure_ascii=False) + "\n")
    return load(folder / f"{result.part}.json")


def load(path: Path) -> Result:
    content = json.loads(path.read_text())
    return Result(
        part=content["part"],
        tables=[Table(**table) for table in content["tables"]],
        facts={name: Spread(**fact) for name, fact in content["facts"].items()},
        measures=[Measure(**measure) for measure in content["measures"]],
        errors=content["errors"],
        when=content["when"],
        machine=content["machine"],
        run=Run(**content.get("run", {})),
        peers=content.get("peers", []),
    )


def load_all(folder: Path = RESULTS) -> dict[str, Result]:
    """The newest complete run of each part."""
    results = (load(path) for path in sorted(folder.glob("*.json")) if path.stem != QUICK)
    return {result.part: result for result in results}


def once(value: float) -> Spread:
    return Spread(value, value, value)


def merged_facts(results: Sequence[Result]) -> dict[str, tuple[Spread, str]]:
    """Each fact with the time of its measurement. If two parts have the same fact, the newer one counts."""
    found: dict[str, tuple[Spread, str]] = {}
    for result in sorted(results, key=lambda each: each.when):
        found.update({name: (fact, result.when) for name, fact in result.facts.items()})
    return found
