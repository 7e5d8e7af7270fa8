"""The benchmark still runs, from start to tables: real systems, real load generators, tiny counts."""

from __future__ import annotations

import contextlib
import os
import shlex
import subprocess
import sys
from argparse import Namespace
from pathlib import Path

import pytest

from bench import ROOT
from bench.clients import everyday, sdk
from bench.cluster import idle_machine
from bench.features.groups import GROUPS
from bench.harness.certificates import make_certificates
from bench.harness.programs import Program
from bench.postgres.cluster import postgres
from bench.reporting.goals import GOALS
from bench.reporting.records import load
from tests.harness.cluster import process_cluster
from tests.harness.processes import process_pool


def run(command: str, *words: str) -> subprocess.CompletedProcess[str]:
    """Run a command with tiny counts. Its cluster's processes are forked from the fork servers."""
    assert process_cluster.PROCESS_POOL is not None
    forked = {
        **process_cluster.PROCESS_POOL.variables(),
        "BENCH_CLUSTER": shlex.join([process_pool.__file__, "cluster"]),
    }
    return subprocess.run(
        [sys.executable, "-m", "bench", command, "--smoke", *words],
        cwd=ROOT,
        env={**os.environ, **forked},
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )


@pytest.mark.parametrize("module", [everyday.PROGRAMS, sdk.PROGRAMS])
def test_client_programs_start_and_compile_the_messages_of_etcd(tmp_path: Path, module: str) -> None:
    with contextlib.ExitStack() as stack:
        program = Program(tmp_path / "log", module, "etcd", {}, {})
        stack.callback(program.kill)
        assert program.answer() == "ready"


@pytest.mark.system
def test_suite_measures_all_systems_and_saves_the_results(tmp_path: Path) -> None:
    systems = "flotta,etcd,redis"
    tools = "h2load"  # ghz takes a minute to compile
    done = run("run", "--systems", systems, "--tools", tools, "--nodes", "1", "--results", str(tmp_path))
    assert done.returncode == 0, done.stdout + done.stderr
    result = load(tmp_path / "quick.json")
    assert {measure.system for measure in result.measures} == set(systems.split(","))
    assert {measure.errors for measure in result.measures} == {0}
    assert all(measure.rate > 0 and measure.p99_ms >= measure.p50_ms > 0 for measure in result.measures)
    assert set(result.measures[0].cpu_us) >= {"gateway", "node-1", "coordinator-1"}
    assert "put c=20 conn=8 h2load: CPU flotta ÷ etcd" in result.facts
    assert "CPU µs/op of each process" in done.stdout


@pytest.mark.system
def test_idle_machine_is_measured_for_each_system(tmp_path: Path) -> None:
    result = idle_machine.run(Namespace(smoke=True), tmp_path)
    processes = {row[0]: row[-1] for row in result.tables[0].rows}
    assert processes == {"flotta dev": "1", "flotta server": "5", "etcd": "1"}
    assert {goal.fact for goal in GOALS if goal.fact.startswith("idle flotta")} <= result.facts.keys()


@pytest.mark.system
def test_everyday_operations_run_on_flotta_etcd_and_mongodb(tmp_path: Path) -> None:
    done = run("run", "--parts", "everyday", "--results", str(tmp_path))
    assert done.returncode == 0, done.stdout + done.stderr
    measured = {(measure.system, measure.cell) for measure in load(tmp_path / "quick.json").measures}
    assert measured == {(system, row.cell.name) for system in ("flotta", *everyday.PEERS) for row in everyday.ROWS}


@pytest.mark.system
@pytest.mark.parametrize(
    "group", [pytest.param(name, marks=() if name == "rows" else pytest.mark.nightly) for name in GROUPS]
)
def test_each_feature_has_the_right_result_on_flotta_and_its_peers(tmp_path: Path, group: str) -> None:
    done = run("run", "--cases", group, "--results", str(tmp_path))
    assert done.returncode == 0, done.stdout + done.stderr
    rows = load(tmp_path / "quick.json").tables[0].rows
    peers = {peer: cases for peer, cases in GROUPS[group].items() if peer != "flotta"}
    expected = {(f"{group}.{name}", peer) for peer, cases in peers.items() for name in cases.names()}
    assert {(case, peer) for case, peer, *_ in rows} == expected


@pytest.mark.system
def test_postgresql_starts_with_tls_and_reports_why_it_does_not(tmp_path: Path) -> None:
    certificates = make_certificates(tmp_path / "certificates")
    with postgres(tmp_path, standbys=0, certificates=certificates) as server:
        assert "sslmode=verify-full" in server.url
    certificates.key.chmod(0o644)
    refused = pytest.raises(SystemExit, match=r"(?s)PostgreSQL exited with 1.*has group or world access")
    with refused, postgres(tmp_path, standbys=0, certificates=certificates):
        pass
