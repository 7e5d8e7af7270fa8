"""A pytest plugin: `--half 0` and `--half 1` each collect half of the test files, for `make compile-tests`."""

from __future__ import annotations

import zlib
from pathlib import Path

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--half", type=int, choices=[0, 1], help="collect only this half of the test files")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    half = config.getoption("--half")
    if half is None or not collection_path.match("test_*.py"):
        return None
    return None if zlib.crc32(collection_path.name.encode()) % 2 == half else True


def pytest_sessionfinish(session: pytest.Session) -> None:
    """All selected tests may be in the other half."""
    if session.config.getoption("--half") is not None and session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
        session.exitstatus = pytest.ExitCode.OK
