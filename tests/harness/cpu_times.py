"""A pytest plugin: `--cpu-times` lists the CPU seconds of each test file.

Clusters detach from the test's process, so it counts the CPU time of the whole machine. Use it on an idle machine.
"""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Generator
from pathlib import Path

import pytest


def busy_seconds() -> float:
    user, nice, system, _idle, _iowait, irq, softirq = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + irq + softirq) / os.sysconf("SC_CLK_TCK")


class CpuTimes:
    def __init__(self) -> None:
        self._by_file: defaultdict[str, float] = defaultdict(float)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        before = busy_seconds()
        try:
            return (yield)
        finally:
            self._by_file[item.nodeid.partition("::")[0]] += busy_seconds() - before

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        terminalreporter.section(f"CPU seconds: {sum(self._by_file.values()):.1f}")
        for file, seconds in sorted(self._by_file.items(), key=lambda row: -row[1]):
            terminalreporter.line(f"{seconds:7.1f}  {file}")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--cpu-times", action="store_true", help="list the CPU seconds of each test file")


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("--cpu-times"):
        if config.getoption("numprocesses", None):
            raise pytest.UsageError("--cpu-times measures one test at a time; leave out --numprocesses")
        config.pluginmanager.register(CpuTimes())
