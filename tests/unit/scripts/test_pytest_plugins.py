"""The suite's own pytest plugins, in a pytest run of their own."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

HARNESS = Path(__file__).resolve().parents[2] / "harness"
TESTS = """
import subprocess, time, pytest

def helm():
    subprocess.run("helm version", shell=True, check=True)

def test_unmarked():
    helm()

@pytest.mark.system
def test_marked():
    helm()
    start = time.process_time()
    while time.process_time() < start + 0.2:
        pass
"""


@pytest.mark.slow(1)
def test_only_system_tests_can_run_system_programs_and_cpu_times_are_listed(tmp_path):
    (tmp_path / "test_helm.py").write_text(TESTS)
    (tmp_path / "helm").write_text("#!/bin/sh\n")
    (tmp_path / "helm").chmod(0o755)
    environment = {
        "PATH": f"{tmp_path}:{os.defpath}",
        "PYTHONPATH": str(HARNESS),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    }
    command = [sys.executable, "-m", "pytest", "-p", "system_marker", "-p", "cpu_times", "--cpu-times", "-rA"]
    output = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=100).stdout
    assert "PASSED test_helm.py::test_marked" in output
    assert "FAILED test_helm.py::test_unmarked" in output
    assert "a test that runs helm needs @pytest.mark.system" in output
    assert float(re.search(r"([\d.]+)  test_helm.py", output)[1]) > 0
