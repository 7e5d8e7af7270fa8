"""Runs the steps of a test suite, and ends with one line of totals.

    python3 scripts/run_tests.py test|test-rest|test-full|test-system

Nothing is retried. The run fails if a step exits with anything but 0, or if a test is skipped. It uses only the
standard library, because it runs before anything is installed.
"""

from __future__ import annotations

import os
import platform
import re
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
Stage = Mapping[str, str]
"""Shell commands that run in parallel, by name. Only the first one's output is shown while they run."""

MAKE = "make --no-print-directory"
BUILD = f"scripts/check_tools.sh && {MAKE} build"
PYTHON_TESTS = "Python tests"
BUILD_WITH_LINTERS = {"build": f"scripts/check_tools.sh test-full && {BUILD}"}
FAST = {PYTHON_TESTS: f"{MAKE} test-python MARKER=fast"}
REST = {  # with a low priority, the others use the time in which the Python tests wait
    PYTHON_TESTS: f"{MAKE} test-python MARKER=full",
    "native tests": f"nice -n 8 {MAKE} test-native",
    "lint": f"nice -n 8 {MAKE} lint",
}
SUITES: Mapping[str, Sequence[Stage]] = {
    "test": ({"build": BUILD}, FAST),
    "test-rest": (BUILD_WITH_LINTERS, REST),
    "test-full": (BUILD_WITH_LINTERS, FAST, REST),
    "test-system": (
        {"check": "scripts/check_tools.sh test-system"},
        {"build": BUILD, "tools": "scripts/setup_test.sh"},
        {"the benchmark's peers": "scripts/setup_bench.sh --page"},  # after the build, whose environment it extends
        {PYTHON_TESTS: f"{MAKE} test-python-system", "containers": f"{MAKE} compose-test QUICK=1"},
    ),
}
CARGO_TOTALS = re.compile(r"^test result: \w+\. (.*); finished in ", re.MULTILINE)
PYTEST_TOTALS = re.compile(r"^=+ (.*) in [\d.]+s(?: \([\d:]+\))? =+$", re.MULTILINE)
OUTCOMES = {
    "passed": ("passed",),
    "failed": ("failed", "error", "errors"),
    "skipped": ("skipped", "ignored", "xfailed"),
}


@dataclass(frozen=True, slots=True)
class Step:
    name: str
    exit_code: int
    output: str
    seconds: float


def count_tests(output: str) -> Counter[str]:
    """The numbers of passed, failed and skipped tests in the output of cargo or pytest."""
    output = re.sub(r"\x1b\[[\d;]*m", "", output)
    # A failed test's captured output may contain the totals of another pytest run.
    lines = [*CARGO_TOTALS.findall(output), *PYTEST_TOTALS.findall(output)[-1:]]
    counts: Counter[str] = Counter()
    for number, word in re.findall(r"(\d+) (\w+)", ", ".join(lines)):
        counts.update({outcome: int(number) for outcome, words in OUTCOMES.items() if word in words})
    return counts


def verdict(suite: str, steps: Sequence[Step], seconds: float) -> tuple[bool, str]:
    """Whether the run passed, and its line of totals."""
    counts = sum((count_tests(step.output) for step in steps), Counter[str]())
    failed_steps = [f"{step.name} exited with {step.exit_code}" for step in steps if step.exit_code != 0]
    pytest_ran = any(count_tests(step.output)["passed"] for step in steps if step.name == PYTHON_TESTS)
    passed = not failed_steps and pytest_ran and not counts["failed"] and not counts["skipped"]
    totals = ", ".join(f"{counts[outcome]} {outcome}" for outcome in OUTCOMES)
    minutes, rest = divmod(round(seconds), 60)
    line = f"make {suite} {'passed' if passed else 'FAILED'} in {minutes} min {rest} s: {totals}"
    return passed, "; ".join([line, *failed_steps])


def run_step(name: str, command: str, *, show: bool) -> Step:
    started = time.monotonic()
    lines = []
    with subprocess.Popen(
        command, shell=True, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, errors="replace"
    ) as process:
        for line in process.stdout or ():
            lines.append(line)
            if show:
                print(line, end="", flush=True)
    return Step(name, process.returncode, "".join(lines), time.monotonic() - started)


def run_stage(stage: Stage) -> list[Step]:
    print(f"\n==> {', '.join(stage)}", flush=True)
    with ThreadPoolExecutor(len(stage)) as pool:
        running = [pool.submit(run_step, *step, show=number == 0) for number, step in enumerate(stage.items())]
        steps = [future.result() for future in running]  # after Ctrl-C here, the pool still waits for the steps
    for step in steps[1:]:
        print(f"\n==> output of {step.name}\n{step.output}", end="", flush=True)
    return steps


def run_suite(suite: str, stages: Sequence[Stage]) -> bool:
    """Stops after the first stage that fails."""
    started = time.monotonic()
    steps: list[Step] = []
    for stage in stages:
        steps += run_stage(stage)
        if any(step.exit_code != 0 for step in steps):
            break
    passed, line = verdict(suite, steps, time.monotonic() - started)
    print("\n==> " + ", ".join(f"{step.name} {step.seconds:.0f} s" for step in steps))
    print(line)
    return passed


def main() -> int:
    suite = " ".join(sys.argv[1:])
    if suite not in SUITES:
        print(f"usage: run_tests.py {'|'.join(SUITES)}", file=sys.stderr)
        return 2
    if platform.system() != "Linux":
        print(f"`make {suite}` needs Linux; on macOS, run `make test-dev`", file=sys.stderr)
        return 2
    os.environ.pop("PYTEST_ADDOPTS", None)  # it could leave out tests, or change the line of totals
    os.environ["PIP_COMPILE"] = "0"  # most installed files are never imported; the others are compiled when they are
    if os.sched_getscheduler(0) == os.SCHED_OTHER:
        os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))  # fewer context switches between many processes
    try:
        return 0 if run_suite(suite, SUITES[suite]) else 1
    except KeyboardInterrupt:
        print(f"make {suite} was interrupted", file=sys.stderr)
        return 130


if __name__ == "__main__":
    sys.exit(main())
