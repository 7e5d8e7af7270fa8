"""Measures test files and chooses those of `make test`. The result is `tests/suites.txt`.

python -m scripts.select_tests times [FILE…]    measure these files, or the new ones; they join if they fit
python -m scripts.select_tests times --system   measure the system tests; their times only decide the order
python -m scripts.select_tests select           measure the time and line coverage of all files, and choose again
python -m scripts.select_tests select --reuse   choose again from the recorded times and the last coverage
"""

from __future__ import annotations

import argparse
import json
import re
import shlex
import shutil
import sys
import tomllib
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

from scripts.run_tests import ROOT, run_step
from scripts.suite_table import PATH, SuiteTable, existing_files

REQUIRED = ROOT / "tests" / "required.toml"
COVERAGE = ROOT / "build" / "line-coverage"
BUDGET_S = 190
"""CPU seconds of the tests in `make test`."""
HEADROOM_S = 15
"""A new selection leaves this much of the budget for the tests that are added later."""
NEW_FILE_MAX_S = 1
"""Without evidence of its coverage, a file may take only this much of the headroom."""
IMPORT_S = 0.1
"""An allowance for each file, because every worker imports it."""
NO_TESTS_COLLECTED = 5
TABLE_CHECK = "tests/unit/scripts/test_select_tests.py::test_fast_suite_fits_its_budget"
"""An outdated table fails this test, which must not prevent an update."""


def required_files() -> set[str]:
    try:
        sections = tomllib.loads(REQUIRED.read_text("utf-8-sig")).values()
    except tomllib.TOMLDecodeError as error:
        sys.exit(f"error: {REQUIRED.name}: {error}")
    return {f"tests/{file}" for section in sections for files in section.values() for file in files}


def cost(files: Iterable[str], seconds: Mapping[str, float]) -> float:
    return sum(seconds[file] + IMPORT_S for file in files)


def covered(files: Iterable[str], lines: Mapping[str, set[int]]) -> set[int]:
    return {line for file in files for line in lines.get(file, ())}


def choose(
    seconds: Mapping[str, float], lines: Mapping[str, set[int]], required: set[str], budget_s: float
) -> set[str]:
    """Greedy budgeted maximum coverage: repeatedly takes the file that fits and adds the most lines per second."""
    chosen = set(required)
    added = covered(chosen, lines)
    gains = {file: set(lines.get(file, ())) for file in sorted(seconds.keys() - chosen)}
    while True:
        left_s = budget_s - cost(chosen, seconds)
        gains = {file: new for file, old in gains.items() if cost([file], seconds) <= left_s and (new := old - added)}
        if not gains:
            return chosen
        best = max(gains, key=lambda file: len(gains[file]) / cost([file], seconds))
        chosen.add(best)
        added = gains[best]


def admit(table: SuiteTable, files: Iterable[str], required: set[str]) -> None:
    """Adds the required files to the fast suite, then those of `files` that fit, cheapest first."""
    table.fast |= required
    for file in sorted(files, key=table.seconds.__getitem__):
        if table.seconds[file] <= NEW_FILE_MAX_S and cost({*table.fast, file}, table.seconds) <= BUDGET_S:
            table.fast.add(file)


def parse_times(output: str) -> dict[str, float]:
    rows = re.findall(r"^ *(\d+\.\d+)  (\S.*\.py)$", output.rpartition(" CPU seconds: ")[2], re.MULTILINE)
    return {file: float(seconds) for seconds, file in rows}


def read_coverage(folder: Path) -> dict[str, set[int]]:
    lines: defaultdict[str, set[int]] = defaultdict(set)
    for path in folder.glob("*.jsonl"):
        for file, executed in map(json.loads, path.read_text().splitlines()):
            lines[file].update(executed)
    return dict(lines)


def measure(marker: str, files: set[str], *options: str) -> dict[str, float]:
    """Files without a test that `marker` selects are missing from the result."""
    options += ("--deselect", TABLE_CHECK)
    if len(files) > 10:
        options += ("--numprocesses=4", "--no-loadscope-reorder", "--max-worker-restart=0")
    command = [sys.executable, "-m", "pytest", "--color=no", "--cpu-times", "-m", marker, *options, *sorted(files)]
    step = run_step("measure", shlex.join(command), show=True)
    if step.exit_code not in (0, NO_TESTS_COLLECTED):
        sys.exit(f"error: pytest failed, so {PATH} is unchanged")
    return parse_times(step.output)


def record(table: SuiteTable, files: set[str], measured: Mapping[str, float]) -> None:
    table.seconds.update(measured)
    for file in files - measured.keys():  # it has only system tests
        table.seconds.pop(file, None)
        table.fast.discard(file)
        table.system_seconds.setdefault(file, 0)
    if missing := required_files() - table.seconds.keys():
        sys.exit(f"error: {REQUIRED.name} names files that are missing or have only system tests: {sorted(missing)}")


def record_times(table: SuiteTable, files: set[str]) -> None:
    measured = measure("not system", files) if files else {}
    record(table, files, measured)
    admit(table, measured, required_files())
    for file in sorted(measured):
        print(f"{file} runs in `make {'test' if file in table.fast else 'test-full'}`")
    for file in sorted(files - measured.keys()):
        print(f"{file} has only system tests, or none; after adding others, run `make test-times FILES={file}`")


def select(table: SuiteTable, files: set[str], *, reuse: bool) -> None:
    if reuse:
        record(table, set(), {})
    else:
        shutil.rmtree(COVERAGE, ignore_errors=True)
        record(table, files, measure("not system", files, f"--line-coverage={COVERAGE}"))
    if not (lines := read_coverage(COVERAGE)):
        sys.exit(f"error: {COVERAGE.relative_to(ROOT)} has no coverage; run `make test-select`")
    table.fast = choose(table.seconds, lines, required_files(), BUDGET_S - HEADROOM_S)
    print(f"`make test` covers {len(covered(table.fast, lines))} of {len(covered(lines, lines))} tested lines")


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    commands = parser.add_subparsers(dest="command", required=True)
    times = commands.add_parser("times")
    times.add_argument("files", nargs="*", type=lambda name: Path(name).as_posix())
    times.add_argument("--system", action="store_true")
    commands.add_parser("select").add_argument("--reuse", action="store_true")
    options = parser.parse_args(arguments)
    try:
        table, existing = SuiteTable.read(ROOT), existing_files(ROOT)
    except ValueError as error:
        sys.exit(f"error: {error}")
    table.remove(table.files() - existing)
    if options.command == "select":
        select(table, existing, reuse=options.reuse)
    elif unknown := set(options.files) - existing:
        parser.error(f"not test files, relative to the repository: {sorted(unknown)}")
    elif options.system:
        table.system_seconds.update(measure("system", set(options.files) or existing))
    else:
        record_times(table, {*options.files, *(existing - table.files())})
    table.write(ROOT)
    used_s = cost(table.fast, table.seconds)
    print(f"`make test` has {len(table.fast)} files, and uses {used_s:.1f} of {BUDGET_S} CPU seconds; commit {PATH}")
    if used_s > BUDGET_S:
        sys.exit("error: that is over the budget; move expensive tests to a new file, or run `make test-select`")


if __name__ == "__main__":
    main()
