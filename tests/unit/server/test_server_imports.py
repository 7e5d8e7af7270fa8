"""Each module that a process imports stays in its memory, and delays its first reply."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

PROGRAM = """
import runpy, sys
sys.argv = {words!r}
try:
    runpy.run_module(sys.argv[0], run_name="__main__")
except SystemExit:
    print(*sys.modules)
"""


def modules_of(*words: str) -> set[str]:
    command = [sys.executable, "-c", PROGRAM.format(words=list(words))]
    ended = subprocess.run(command, capture_output=True, text=True, check=True, timeout=120)
    return set(ended.stdout.splitlines()[-1].split())


def test_supervisor_imports_no_client_or_web_server(tmp_path):
    modules = modules_of("flotta.cli", "server", "--data", str(tmp_path / "missing"))
    assert "flotta_server.supervisor" in modules
    assert not modules & {"flotta._async.client", "jwt", "rich", "uvicorn"}


def test_gateway_imports_no_library_that_it_does_not_use():
    modules = modules_of("flotta_gateway", "--version")
    assert "flotta_gateway.app" in modules
    assert not modules & {"cryptography", "jwt", "opentelemetry", "rich", "tenacity"}
