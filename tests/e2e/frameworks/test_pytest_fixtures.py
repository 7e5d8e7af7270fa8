"""The pytest fixtures keep a user's tests away from the cluster that the environment names."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import flotta
import pytest

from tests.harness.cluster.dev_process import dev

CHECKS = Path(__file__).resolve().parents[2] / "campaigns" / "frameworks" / "test_fixture_checks.py"
PAGE = CHECKS.parents[3] / "docs/how-to/test/pytest.md"


@pytest.fixture(scope="module")
def gateway(tmp_path_factory):
    with dev(tmp_path_factory.mktemp("real"), "--shards", "1") as server:
        assert server.announced()
        yield server.endpoints()["gateway"]


def run_pytest(folder, *flags, **variables):
    command = [sys.executable, "-m", "pytest", "-q", "-p", "flotta_pytest", "--basetemp", "base", *flags]
    environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", **variables}
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, timeout=100).stdout


def test_real_cluster_is_untouched(gateway, tmp_path):
    shutil.copy(CHECKS, tmp_path / "test_user.py")
    with flotta.Client(gateway, timeout_ms=30_000) as real:
        version = real.put("account", "real", request_id="opened")
        addresses = dict.fromkeys(("FLOTTA_URL", "FLOTTA_GATEWAY", "FLOTTA_COORDINATORS"), f"flotta://{gateway}")
        output = run_pytest(tmp_path, ACCOUNT_VERSION=str(version), **addresses)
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
    test, example = re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL)
    checks = CHECKS.with_name("test_schema_fixture_checks.py").read_text()
    assert example in checks
    (tmp_path / "test_user.py").write_text(checks + test)
    with flotta.Client(gateway, timeout_ms=30_000) as client:
        client.delete_range(everything=True)
    output = run_pytest(tmp_path, f"--flotta-url=flotta://{gateway}")
    assert "\n6 passed in" in output, output


def test_filter_of_the_guide_makes_a_warning_an_error(tmp_path):
    (settings,) = re.findall(r"```ini\n(.*?)```", PAGE.read_text(), re.DOTALL)
    (tmp_path / "pytest.ini").write_text(settings)
    (tmp_path / "test_user.py").write_text(
        "import flotta, warnings\ndef test_it():\n warnings.warn('planted', flotta.FlottaWarning)"
    )
    assert "\n1 failed in" in run_pytest(tmp_path, PYTHONWARNINGS="")
