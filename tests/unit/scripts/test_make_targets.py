"""`make` reports a target's missing prerequisites before it spends minutes building."""

import importlib.util
import os
import shlex
import subprocess
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[3]


def make(folder, *words):
    """Without the variables that an enclosing `make` passes to its children."""
    not_ours = ("MAKE", "MFLAGS", "DATA_DIR", "LOG_DIR")
    environ = {name: value for name, value in os.environ.items() if not name.startswith(not_ours)}
    command = ["make", "--no-print-directory", *words]
    return subprocess.run(command, cwd=folder, env=environ, capture_output=True, text=True, timeout=60, check=False)


def test_missing_build_is_reported(tmp_path):
    """In a fresh clone."""
    for name in ("Makefile", "scripts/targets.mk", "tests/targets.mk", "bench/targets.mk", "scripts/local_cluster.py"):
        copy = tmp_path / name
        copy.parent.mkdir(exist_ok=True)
        copy.write_bytes((ROOT / name).read_bytes())
    targets = ("stop", "cluster-status", "logs", "bootstrap-cluster", "smoke-test")
    done = {target: make(tmp_path, target) for target in targets}
    assert {target: one.returncode for target, one in done.items()} == dict.fromkeys(targets, 2) | {"stop": 0}
    for one in done.values():
        assert one.stderr.startswith("nothing was built here: `make up` builds a cluster and starts it\n"), one


@pytest.mark.parametrize(
    ("target", "first"),
    [
        ("compose-test", "python3 scripts/compose_test.py --check"),
        ("bench", "scripts/setup_bench.sh"),
        ("k6-gateway-bench", "scripts/go_tools.sh k6"),
        ("ghz-gateway-bench", "scripts/go_tools.sh ghz"),
        ("vegeta-admin-bench", "scripts/go_tools.sh vegeta"),
    ],
)
def test_tools_are_checked_before_building(target, first):
    would_do = make(ROOT, "--dry-run", target).stdout.splitlines()
    assert would_do[0] == first
    assert any("build.py" in line for line in would_do[1:])


@pytest.mark.parametrize(
    ("command", "options"),
    [
        ("sim", "--world shards"),
        ("sim WORLD=commits SEEDS=200 PLANTED=0", "--seeds 200 --world commits"),
        ("sim WORLD=sdk SEED=0 PLANTED=1", "--seed 0 --world sdk --planted"),
    ],
)
def test_sim_selects_the_world(command, options, monkeypatch):
    monkeypatch.delenv("SIM_BASE", raising=False)
    recipe = make(ROOT, "--dry-run", *command.split()).stdout.partition("tests/simulation/run.py")[2]
    assert shlex.split(recipe) == options.split()


def test_missing_container_engine_says_what_to_install(monkeypatch):
    found = importlib.util.spec_from_file_location("compose_test", ROOT / "scripts" / "compose_test.py")
    script = importlib.util.module_from_spec(found)
    found.loader.exec_module(script)
    monkeypatch.setattr(script, "answers", lambda *command, **how: False)
    with pytest.raises(SystemExit, match="needs a container engine with compose; on Debian: apt-get install"):
        script.check_tools()


@pytest.mark.parametrize("target", ["dev", "test", "test-dev"])
def test_old_python_is_named(target, tmp_path, monkeypatch):
    (tmp_path / "python3").write_text('#!/bin/sh\n[ "$1" = --version ] && echo Python 3.9.6\n')
    (tmp_path / "python3").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    assert "Python 3.11 to 3.14; this one is Python 3.9.6" in make(ROOT, target).stderr
