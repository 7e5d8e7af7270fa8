"""Saves counts with the setup that they depend on, and compares them with earlier ones."""

from __future__ import annotations

import json
import platform
import subprocess
import sys
import sysconfig
from pathlib import Path

from bench.reporting.records import Table

PATH = Path(__file__).with_name("stored.json")
RISE_MAX = 0.1
MEASURES = {"instructions": ",.0f", "system calls": ".2f", "wake-ups": ".2f"}
UNSTEADY = ("nodes", "wake-ups")  # a role and a measure that differ by a tenth between runs of the same code
Counts = dict[str, dict[str, dict[str, float]]]  # by case, role and measure


def this_setup() -> dict[str, str]:
    """The properties of the setup that change the counts although the sources are the same."""
    tool = subprocess.run(["valgrind", "--version"], capture_output=True, text=True, check=True, timeout=60)
    stamp = Path(sys.prefix, ".native")  # written by scripts/build.py
    options = sysconfig.get_config_var("CONFIG_ARGS")
    built_with = [option for option in ("--enable-optimizations", "--enable-shared", "--with-lto") if option in options]
    return {
        "tool": tool.stdout.strip(),
        "architecture": platform.machine(),
        "libc": " ".join(platform.libc_ver()),
        "python": " ".join([platform.python_version(), platform.python_compiler(), *built_with]),
        "native build": stamp.read_text().split()[0] if stamp.exists() else "unknown",
    }


def save(path: Path, setup: dict[str, str], counts: Counts) -> None:
    path.write_text(json.dumps({"setup": setup, "counts": counts}, indent=1) + "\n")


def load(path: Path, setup: dict[str, str]) -> tuple[Counts, str]:
    """The counts of a file; or none, and why they are not comparable."""
    try:
        saved = json.loads(path.read_text())
        theirs, counts = saved["setup"], saved["counts"]
    except (OSError, ValueError, KeyError, TypeError) as error:
        return {}, f"{path} has no counts: {error!r}"
    others = [f"{name} {theirs.get(name)}, here {ours}" for name, ours in setup.items() if theirs.get(name) != ours]
    if others:
        advice = "count a known commit here with --save FILE, and compare with --against FILE"
        return {}, f"{path} is from another setup ({'; '.join(others)}); {advice}"
    return counts, ""


def rises(counts: Counts, earlier: Counts) -> list[str]:
    found = [f"{case} has no earlier counts" for case in counts if case not in earlier]
    for case, roles in counts.items():
        for role, before in earlier.get(case, {}).items():
            found += [
                f"{case}, {role}: {measure} rose from {before[measure]:,} to {now:,}"
                for measure, now in roles[role].items()
                if (role, measure) != UNSTEADY
                and now > before[measure]
                and now - before[measure] >= RISE_MAX * before[measure]
            ]
    return found


def table(counts: Counts, earlier: Counts) -> Table:
    def cell(case: str, role: str, measure: str) -> str:
        now, before = counts[case][role][measure], earlier.get(case, {}).get(role, {}).get(measure)
        return format(now, MEASURES[measure]) + (f" ({now / before - 1:+.1%})" if before else "")

    rows = [[case, role, *(cell(case, role, one) for one in MEASURES)] for case in counts for role in counts[case]]
    return Table("Counts per operation", ["case", "process", *MEASURES], rows)
