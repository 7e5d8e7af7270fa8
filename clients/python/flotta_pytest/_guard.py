"""Turns `cluster_guard` on for a test or a run, and fails the step of the run during which it has refused a call."""

from __future__ import annotations

import sys
from collections.abc import Generator, Iterable
from contextlib import ExitStack
from io import FileIO
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest
from flotta._core.fixtures import cluster_guard

from flotta_pytest._factory import enable_guard


class GuardPlugin:
    """The pytest plugin that fails a test whose call `cluster_guard` has refused."""

    def __init__(self, config: pytest.Config) -> None:
        self._stack = stack = ExitStack()
        config.add_cleanup(stack.close)
        self._folder = stack.enter_context(TemporaryDirectory(prefix="flotta-guard-"))
        # The files are opened here, because a test may mock `open`.
        self._allowed = stack.enter_context(FileIO(Path(self._folder, cluster_guard.ALLOWED_FILE), "a"))
        refused = Path(self._folder, cluster_guard.REFUSED_FILE)
        self._refused = stack.enter_context(refused.open("a+", encoding="utf-8"))

    def allow(self, addresses: Iterable[str]) -> None:
        self._allowed.write("".join(f"{address}\n" for address in addresses).encode())

    def enable(self, patch: pytest.MonkeyPatch) -> None:
        """Refuse other addresses until the patch is undone."""
        enable_guard(patch, self._folder)

    def enable_for_run(self) -> None:
        self.enable(self._stack.enter_context(pytest.MonkeyPatch.context()))

    @pytest.hookimpl(hookwrapper=True, tryfirst=True)  # the outermost wrapper, so that it overrules xfail
    def pytest_runtest_makereport(self) -> Generator[None, Any, None]:
        report = (yield).get_result()
        refusals = self._take_refusals()
        if refusals and report.failed:
            report.sections.append(("Flotta", refusals))
        elif refusals:
            report.outcome = "failed"
            report.longrepr = refusals
            vars(report).pop("wasxfail", None)  # or pytest would exit with 0

    pytest_make_collect_report = pytest_runtest_makereport

    @pytest.hookimpl(trylast=True)
    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if refusals := self._take_refusals():
            sys.stderr.write(f"\n{refusals}\n")
            session.exitstatus = session.exitstatus or pytest.ExitCode.TESTS_FAILED

    def _take_refusals(self) -> str:
        return "\n".join(dict.fromkeys(self._refused.read().splitlines()))
