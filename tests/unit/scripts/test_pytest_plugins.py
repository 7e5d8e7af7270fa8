"""The suite's own pytest plugins, in a pytest run of their own."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[3]
HELM_TESTS = """
import subprocess, pytest

def helm():
    subprocess.run("helm version", shell=True, check=True)

def test_unmarked():
    helm()

@pytest.mark.system
def test_marked():
    helm()
"""
EACH_MARKER = """
import pytest
def test_plain(): pass
@pytest.mark.slow
def test_slow(): pass
@pytest.mark.system
def test_system(): pass
@pytest.mark.system
@pytest.mark.nightly
def test_nightly(): pass
"""
PROPERTY_TEST = """
from hypothesis import given, settings, strategies
import product

@settings(max_examples=300)
@given(strategies.text())
def test_property(text):
    assert text != product.WORD
"""
KILLED_SERVER = """import os, time
def serve():
    while time.process_time() < 0.3: pass
    os.kill(os.getpid(), 9)
if os.fork() == 0:
    serve()
"""
HANGING_TEST = """
import asyncio, time
async def wait_forever():
    asyncio.get_running_loop().call_soon(time.sleep, 600)
    await asyncio.Event().wait()
async def main():
    await wait_forever()
def test_hangs():
    asyncio.run(main())
"""
SERVER_TEST = """
import os, subprocess, sys
def test_server():
    subprocess.run([sys.executable, os.path.abspath("libs/server.py")], capture_output=True, check=True)
"""


def write(folder, files):
    for name, text in {"pytest.ini": "", **files}.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


def run_pytest(folder, *options):
    environment = {
        "PATH": f"{folder}:{os.defpath}",
        "PYTHONPATH": str(ROOT),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    }
    command = [sys.executable, "-m", "pytest", "-rA", *options]
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, timeout=100)
    return done.stdout + done.stderr


def test_only_system_tests_can_run_system_programs(tmp_path):
    write(tmp_path, {"test_helm.py": HELM_TESTS, "helm": "#!/bin/sh\n"})
    (tmp_path / "helm").chmod(0o755)
    output = run_pytest(tmp_path, "-p", "tests.harness.plugins.system_marker")
    assert "PASSED test_helm.py::test_marked" in output
    assert "FAILED test_helm.py::test_unmarked" in output
    assert "a test that runs helm needs @pytest.mark.system" in output


def test_timeout_that_interrupts_a_callback_still_ends_the_test(tmp_path):
    write(tmp_path, {"test_a.py": HANGING_TEST})
    output = run_pytest(tmp_path, "-p", "pytest_timeout", "-p", "tests.harness.plugins.repeated_timeout", "--timeout=2")
    assert "FAILED test_a.py::test_hangs - Failed: Timeout" in output
    assert "test_a.py:5 in wait_forever" in output


def test_each_test_runs_in_exactly_one_suite(tmp_path):
    slow_file = "import pytest\npytestmark = pytest.mark.slow\ndef test_plain(): pass"
    write(
        tmp_path,
        {
            "tests/unit/test_a.py": EACH_MARKER,
            "tests/unit/test_b.py": slow_file,
            "tests/e2e/test_c.py": "def test_plain(): pass",
        },
    )
    expected = {
        "fast": [("a", "plain")],
        "full": [("a", "slow"), ("b", "plain"), ("c", "plain")],
        "system and not nightly": [("a", "system")],
        "nightly": [("a", "nightly")],
    }
    for suite, tests in expected.items():
        output = run_pytest(tmp_path, "-p", "tests.harness.plugins.suite_markers", "-m", suite)
        assert sorted(re.findall(r"PASSED \S+/test_(\w+).py::test_(\w+)", output)) == tests


def test_each_file_is_in_exactly_one_half(tmp_path):
    write(tmp_path, {f"tests/test_{name}.py": "def test_it(): pass" for name in "abcde"})
    outputs = [run_pytest(tmp_path, "-p", "tests.harness.plugins.halves", "--half", half) for half in "01"]
    first, second = (re.findall(r"PASSED tests/test_(\w)", output) for output in outputs)
    assert first and second
    assert sorted(first + second) == list("abcde")


def test_marker_that_no_suite_would_find_is_refused(tmp_path):
    write(tmp_path, {"test_a.py": "from pytest import mark as needs\n@needs.system\ndef test_a(): pass"})
    assert "no suite will run it" in run_pytest(tmp_path, "-p", "tests.harness.plugins.suite_markers", "-m", "full")


@pytest.mark.system  # some kernels allow perf events only for root
def test_cpu_time_includes_a_detached_process_that_was_killed(tmp_path):
    write(tmp_path, {"libs/server.py": KILLED_SERVER, "test_server.py": SERVER_TEST})
    output = run_pytest(tmp_path, "-p", "tests.harness.plugins.cpu_times", "--cpu-times")
    assert float(re.search(r"([\d.]+)  test_server.py", output)[1]) >= 0.25, output


def test_fixed_examples_do_not_depend_on_imported_modules(tmp_path):
    write(tmp_path, {"product.py": "WORD = 'a rare word'", "test_property.py": PROPERTY_TEST})
    assert "1 passed" in run_pytest(tmp_path, "-p", "tests.harness.plugins.property_profiles")
