"""The adapters run with Flotta's warnings as errors, also in the processes that their tests start."""

import pytest

from tests.harness.processes.warning_filters import WARNINGS_AS_ERRORS


@pytest.fixture(autouse=True)
def warnings_as_errors(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in WARNINGS_AS_ERRORS.items():
        monkeypatch.setenv(name, value)
