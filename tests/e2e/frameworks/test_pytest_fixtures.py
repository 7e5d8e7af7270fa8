"""The pytest fixtures keep a user's tests away from the cluster that the environment names."""

import math
import os
import re
import shutil
import socket
import subprocess
import sys
import time
from pathlib import Path
from types import SimpleNamespace

import flotta
import flotta_pytest
import pytest

from tests.campaigns.frameworks.pages import text_of
from tests.harness.cluster.dev_process import dev

CHECKS = Path(__file__).resolve().parents[2] / "campaigns" / "frameworks" / "for_pytest" / "test_fixture_checks.py"
GUARD = "-oflotta_forbid_other_clusters=true"
NO_GUARD = "-oflotta_forbid_other_clusters=false"
PAGE = "how-to/test/pytest.md"


@pytest.fixture(scope="module")
def gateway(tmp_path_factory):
    with dev(tmp_path_factory.mktemp("real"), "--shards", "1") as server:
        assert server.announced()
        yield server.endpoints()["gateway"]


def pytest_result(folder, *flags, **variables):
    command = [sys.executable, "-m", "pytest", "-q", "-p", "flotta_pytest", "--basetemp", "base", *flags]
    environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", **variables}
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, timeout=100)


def run_pytest(folder, *flags, **variables):
    return pytest_result(folder, *flags, **variables).stdout


def test_real_cluster_is_untouched(gateway, tmp_path):
    shutil.copy(CHECKS, tmp_path / "test_user.py")
    with flotta.Client(gateway, timeout_ms=30_000) as real:
        version = real.put("account", "real", request_id="opened")
        addresses = dict.fromkeys(("FLOTTA_URL", "FLOTTA_GATEWAY", "FLOTTA_COORDINATORS"), f"flotta://{gateway}")
        output = run_pytest(tmp_path, NO_GUARD, ACCOUNT_VERSION=str(version), **addresses)
        assert "\n7 passed in" in output, output
        assert [(row.key, row.version) for row in real.scan()] == [(b"account", version)]


def test_running_server_must_be_empty_and_is_left_empty(gateway, tmp_path):
    (tmp_path / "test_user.py").write_text(
        f"def test_it(flotta_client):\n assert {gateway!r} in repr(flotta_client)\n flotta_client.put('a', 'b')"
    )
    with flotta.Client(gateway, timeout_ms=30_000) as client:
        client.put("account", "real")
        assert "the server has data" in run_pytest(tmp_path, f"--flotta-url=flotta://{gateway}")
        assert client.delete("account")
        assert "\n1 passed in" in run_pytest(tmp_path, f"--flotta-url=flotta://{gateway}")
        assert client.count() == 0


def test_schema_is_kept_until_a_test_changes_it(gateway, tmp_path):
    test, example, *_ = re.findall(r"```python\n(.*?)```", text_of(PAGE), re.DOTALL)
    checks = CHECKS.with_name("test_schema_fixture_checks.py").read_text()
    assert example in checks
    (tmp_path / "test_user.py").write_text(checks + test)
    with flotta.Client(gateway, timeout_ms=30_000) as client:
        client.delete_range(everything=True)
    output = run_pytest(tmp_path, GUARD, f"--flotta-url=flotta://{gateway}")
    assert "\n6 passed in" in output, output


def test_guide_lets_time_pass(gateway, tmp_path):
    section = text_of(f"{PAGE}#test-delayed-jobs-retries-and-schedules")
    module, *tests = re.findall(r"```python\n(.*?)```", section, re.DOTALL)
    (tmp_path / "booking.py").write_text(module)
    (tmp_path / "test_booking.py").write_text("\n".join(tests))
    with flotta.Client(gateway, timeout_ms=30_000) as client:
        client.delete_range(everything=True)
    output = run_pytest(tmp_path, f"--flotta-url=flotta://{gateway}", FLOTTA_GATEWAY=gateway)
    assert "\n4 passed in" in output, output


@pytest.fixture
def forbidden():
    """An address to which nothing may connect."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"127.0.0.1:{listener.getsockname()[1]}"
        listener.setblocking(False)
        with pytest.raises(BlockingIOError):
            listener.accept()


def test_guard_fails_tests_that_hide_the_error(forbidden, tmp_path):
    shutil.copy(CHECKS.with_name("test_guard_checks.py"), tmp_path / "test_user.py")
    (settings,) = re.findall(r"```ini\n(.*?)```", text_of(PAGE), re.DOTALL)
    (tmp_path / "pytest.ini").write_text(settings)
    output = run_pytest(tmp_path, "--show-capture=no", FLOTTA_GATEWAY=forbidden)
    assert "\n13 failed, 1 passed in" in output, output
    assert len(re.findall(f"_\nflotta_forbid_other_clusters refused a call to .*{forbidden};", output)) == 13, output


DEFAULT_GUARD_CHECKS = """
import contextlib, os, subprocess, sys, flotta, pytest

other = flotta.Client(os.environ["FORBIDDEN"])
own = flotta.Client(os.environ["ALIAS"])  # the test server, under an address that the fixtures do not know
own.ping()

@pytest.fixture(scope="module")
def cleanup(flotta_url):
    yield
    other.ping()

def test_refused(flotta_client):
    with contextlib.suppress(flotta.FlottaError):
        other.delete_range("order:")

def test_refused_in_child(flotta_url, cleanup):
    subprocess.call([sys.executable, "-c", "import flotta, os; flotta.Client(os.environ['FORBIDDEN']).ping()"])

def test_without_the_fixtures():
    own.ping()
"""


def test_other_clusters_are_forbidden_by_default_only_with_the_fixtures(gateway, forbidden, tmp_path):
    (tmp_path / "test_user.py").write_text(DEFAULT_GUARD_CHECKS)
    with flotta.Client(gateway, timeout_ms=30_000) as client:
        client.delete_range(everything=True)
    alias = f"localhost:{gateway.rpartition(':')[2]}"
    output = run_pytest(tmp_path, f"--flotta-url=flotta://{gateway}", FORBIDDEN=forbidden, ALIAS=alias)
    assert "\n2 failed, 1 passed, 1 error in" in output, output
    assert "set flotta_forbid_other_clusters = false" in output


@pytest.mark.parametrize(
    ("file", "code", "exit_code"),
    [
        ("conftest.py", "call()", pytest.ExitCode.INTERRUPTED),
        ("conftest.py", "def pytest_sessionfinish(): call()", pytest.ExitCode.TESTS_FAILED),
        ("test_user.py", "@pytest.mark.xfail\ndef test_it(): assert call()", pytest.ExitCode.TESTS_FAILED),
    ],
    ids=["import", "after the tests", "xfail"],
)
def test_guard_fails_the_run(forbidden, tmp_path, file, code, exit_code):
    call = f"def call():\n with contextlib.suppress(Exception): flotta.Client({forbidden!r}).ping()"
    (tmp_path / "test_user.py").write_text("def test_it(): pass")
    (tmp_path / file).write_text(f"import contextlib, flotta, pytest\n{call}\n{code}")
    result = pytest_result(tmp_path, GUARD)
    assert f"refused a call to {forbidden}" in result.stdout + result.stderr
    assert result.returncode == exit_code


def test_guard_refuses_a_client_that_is_already_connected(gateway, tmp_path):
    (tmp_path / "early.py").write_text(f"import flotta\nclient = flotta.Client({gateway!r})\nclient.ping()")
    (tmp_path / "test_user.py").write_text("import early\ndef test_it(): early.client.put('leak', '1')")
    assert "\n1 failed in" in run_pytest(tmp_path, GUARD, "-pearly")
    with flotta.Client(gateway, timeout_ms=30_000) as client:
        assert client.get("leak") is None


@pytest.mark.parametrize(
    ("code", "reason"),
    [
        ("os.write(2, b'\\xff no licence'); os._exit(7)", "exited with code 7.*no licence"),
        ("os.kill(os.getpid(), 9)", "ended by signal 9"),
        ("open('hangs', 'w').close(); time.sleep(100)", r'not ready after.*flotta\.py", line 2'),
    ],
    ids=["exit", "signal", "hang"],
)
def test_server_says_why_it_does_not_start(tmp_path, monkeypatch, code, reason):
    (tmp_path / "flotta.py").write_text(f"import os, time\n{code}")  # the server imports it instead of the SDK
    monkeypatch.chdir(tmp_path)
    clock = SimpleNamespace(sleep=time.sleep, monotonic=lambda: math.inf if Path("hangs").exists() else 0)
    monkeypatch.setattr(flotta_pytest, "time", clock)
    with pytest.raises(pytest.fail.Exception, match=f"(?s){reason}"):
        next(flotta_pytest._run_server(tmp_path, print))


def test_timeout_during_the_start_shows_the_log(tmp_path, monkeypatch):
    def sleep_or_time_out(seconds):
        if Path("hangs").exists():
            pytest.fail("Timeout from pytest-timeout")
        time.sleep(seconds)

    (tmp_path / "flotta.py").write_text("import time\nopen('hangs', 'w').close(); time.sleep(100)")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(flotta_pytest, "time", SimpleNamespace(sleep=sleep_or_time_out, monotonic=time.monotonic))
    with pytest.raises(pytest.fail.Exception, match=r'(?s)pytest-timeout.*not ready after.*flotta\.py", line 2'):
        next(flotta_pytest._run_server(tmp_path, print))
