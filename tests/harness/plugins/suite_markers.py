"""A pytest plugin that gives the marker `fast` or `full` to each test that is neither `system` nor `nightly`.

A test is fast if it is in one of `FAST_FOLDERS`, and is not marked `slow`.
"""

from __future__ import annotations

import re
from pathlib import Path

import pytest

FAST_FOLDERS = ("tests/unit/", "tests/simulation/", "tests/releases/", "tests/e2e/smoke/")
SLOW_FILE = re.compile(r"^pytestmark = \[?pytest\.mark\.slow\b", re.MULTILINE)


def suites_in(name: str, source: str) -> set[str]:
    """The suites that may have tests in a file. Reading its text is much cheaper than importing it in every worker."""
    suites = {suite for suite in ("system", "nightly") if f"mark.{suite}" in source}
    if not name.startswith(FAST_FOLDERS) or SLOW_FILE.search(source):
        return suites | {"full"}
    if "mark.slow" in source:
        return suites | {"fast", "full"}
    return suites | {"fast"}


def suite_of(item: pytest.Item) -> str:
    for suite in ("nightly", "system"):
        if item.get_closest_marker(suite):
            return suite
    is_fast = item.nodeid.startswith(FAST_FOLDERS) and not item.get_closest_marker("slow")
    return "fast" if is_fast else "full"


def _may_hold_fast_tests(name: str) -> bool:
    return name.startswith(FAST_FOLDERS) or any(folder.startswith(f"{name}/") for folder in FAST_FOLDERS)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    suite = config.getoption("markexpr").removesuffix(" and not nightly")
    if suite not in ("fast", "full", "system", "nightly"):
        return None
    if not collection_path.is_relative_to(config.rootpath):
        return None
    name = collection_path.relative_to(config.rootpath).as_posix()
    if suite == "fast" and not _may_hold_fast_tests(name):
        return True  # so that its conftest.py is not imported either
    if not collection_path.match("test_*.py"):
        return None
    return None if suite in suites_in(name, collection_path.read_text("utf-8")) else True


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    suites: dict[Path, set[str]] = {}
    for item in items:
        if item.get_closest_marker("fast") or item.get_closest_marker("full"):
            raise pytest.UsageError(f"{item.nodeid}: remove the marker `fast` or `full`; its folder and `slow` decide")
        if item.path not in suites:
            suites[item.path] = suites_in(item.nodeid, item.path.read_text("utf-8"))
        suite = suite_of(item)
        if suite not in suites[item.path]:
            raise pytest.UsageError(f"{item.nodeid}: write its marker in its own file, or no suite will run it")
        item.add_marker(suite)
