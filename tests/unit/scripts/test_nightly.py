"""`make nightly` runs every selected part, reports each in one table, and leaves no processes or files behind."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from scripts import nightly

pytestmark = pytest.mark.slow

# A service in its own session, whose parent has exited.
DAEMON = "(setsid sleep 600 & echo $! >daemon.pid)"


def parts(*arguments):
    return nightly.list_parts(nightly.argument_parser().parse_args(arguments))


def run_parts(folder, commands, deadline_minutes=10, **variables):
    """Returns the exit status and the table without times. A supervisor needs a process of its own."""
    toy_parts = f"[Part(*part, {deadline_minutes}, '[0-9]+ seeds') for part in {commands!r}.items()]"
    program = f"from scripts.nightly import *; sys.exit(run_parts({toy_parts}, Path('logs'), 'title'))"
    environment = {**os.environ, "PYTHONPATH": str(nightly.ROOT), **variables}
    done = subprocess.run([sys.executable, "-c", program], cwd=folder, env=environment, capture_output=True, text=True)
    assert done.stderr == ""
    table = (folder / "logs/table.txt").read_text()
    assert done.stdout.endswith(table)
    return done.returncode, [" ".join(re.sub(r"\d+:\d\d", "", line).split()) for line in table.splitlines()[2:]]


def test_every_simulator_and_folder_of_patches_has_a_part():
    worlds = nightly.ROOT / "tests/simulation/worlds"
    simulators = {"sim-scenarios", *(f"sim-{corpus.parent.name}" for corpus in worlds.glob("*/corpus.txt"))}
    planted = {f"planted-{folder.parent.name}" for folder in worlds.glob("*/planted")}
    assert {part.name for part in nightly.select_parts(parts(), "sim,planted")} == simulators | planted


def test_workflow_runs_every_part_once():
    jobs = yaml.safe_load((nightly.ROOT / ".github/workflows/nightly.yml").read_text())["jobs"]
    assert jobs["nightly"]["strategy"]["matrix"] == {"only": "${{ fromJSON(needs.plan.outputs.jobs) }}"}
    assert "python3 scripts/nightly.py --list-jobs" in jobs["plan"]["steps"][-1]["run"]
    matrix = json.loads(subprocess.check_output([sys.executable, "-S", nightly.__file__, "--list-jobs"]))
    selected = [part.name for only in matrix for part in nightly.select_parts(parts(), only)]
    assert sorted(selected) == sorted(part.name for part in parts())


def test_new_part_gets_its_own_job():
    new = nightly.Part("new-part", "true", 1, "")
    assert nightly.list_jobs([*parts(), new]) == [*nightly.list_jobs(parts()), "new-part"]


@pytest.mark.parametrize("command", ["make test-full", "make test-system", "make test-frameworks ONLY=django"])
def test_some_workflow_runs(command):
    workflows = [yaml.safe_load(path.read_text()) for path in nightly.ROOT.glob(".github/workflows/*.yml")]
    jobs = [job for workflow in workflows for job in workflow["jobs"].values()]
    assert any(command in step.get("run", "") for job in jobs for step in job.get("steps", ()))


def test_only_selects_each_named_part_once():
    assert [part.name for part in nightly.select_parts(parts(), "soak,growth soak")] == ["growth", "soak"]
    assert len(nightly.select_parts(parts(), "")) == len(parts())


def test_title_names_the_sizes(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    title = nightly.describe_run(nightly.argument_parser().parse_args(["--seeds=3", "--base=7"]))
    assert title == "commit unknown, SEEDS=3 PLANTED=5 MINUTES=20 RACES=100000 FUZZ_SECONDS=60 SIM_BASE=7"


def test_only_short_campaigns_may_be_vacuous():
    assert "--allow-vacuous" not in parts()[0].command
    assert "--allow-vacuous" in parts("--seeds", "3")[0].command


@pytest.mark.parametrize(
    ("argument", "message"),
    [
        ("--only=soak,django", "unknown part 'django'; the parts are sim-archive, sim-cluster"),
        ("--seeds=0", "--seeds: must be an integer of at least 1"),
        ("--other=docs", "docs is not a built checkout"),
    ],
)
def test_invalid_option_is_rejected(argument, message):
    command = [sys.executable, "scripts/nightly.py", "--only=nothing", argument]
    done = subprocess.run(command, cwd=nightly.ROOT, capture_output=True, text=True)
    assert (done.returncode, done.stdout) == (2, "")
    assert message in done.stderr


def test_failed_part_does_not_stop_the_others(tmp_path):
    commands = {"a": "exit 3", "b": "echo reproduce with: make sim SEED=4 >&2; false", "c": "echo ran 7 seeds"}
    status, table = run_parts(tmp_path, commands)
    assert status == 1
    assert table == [
        "a FAILED reproduce: exit 3",
        "log: logs/a.log",
        "b FAILED reproduce: make sim SEED=4",
        "log: logs/b.log",
        "c passed 7 seeds",
    ]
    assert (tmp_path / "logs/c.log").read_text() == "ran 7 seeds\n"


def test_only_does_not_reach_a_nested_make(tmp_path):
    (tmp_path / "Makefile").write_text('all:\n\ttest -z "$(ONLY)"\n')
    assert run_parts(tmp_path, {"a": "make"}, ONLY="a", MAKEFLAGS=" -- ONLY=a") == (0, ["a passed"])


def test_part_is_stopped_at_its_deadline(tmp_path):
    status, table = run_parts(tmp_path, {"a": "sleep 600", "b": "sleep 600"}, deadline_minutes=0.001)
    assert (status, table[::2]) == (1, ["a TIMED OUT reproduce: sleep 600", "b TIMED OUT reproduce: sleep 600"])


def test_daemon_does_not_outlive_its_part(tmp_path):
    assert run_parts(tmp_path, {"a": DAEMON, "b": "test ! -e /proc/$(<daemon.pid)"}) == (0, ["a passed", "b passed"])


def test_killed_daemon_is_reaped_while_its_part_runs(tmp_path):
    command = f"{DAEMON}; kill $(<daemon.pid); while test -e /proc/$(<daemon.pid); do sleep 0.01; done"
    assert run_parts(tmp_path, {"a": command}, deadline_minutes=1) == (0, ["a passed"])


@pytest.mark.parametrize("signal", ["INT", "TERM"])
def test_interrupt_stops_all_processes_and_prints_the_table(tmp_path, signal):
    status, table = run_parts(tmp_path, {"a": f"{DAEMON}; kill -{signal} $PPID; sleep 600", "b": "true"})
    assert (status, table[0].split()[:2], table[-1]) == (1, ["a", "INTERRUPTED"], "b not run")
    assert not Path("/proc", (tmp_path / "daemon.pid").read_text().strip()).exists()


@pytest.mark.system
def test_other_release_is_the_last_one_before_head(tmp_path, monkeypatch):
    def commit(version_file):
        Path("version.py").write_text(version_file)
        nightly.git("add", "version.py", "Makefile")
        nightly.git("-c", "user.name=Test", "-c", "user.email=test@example.com", "commit", "--message", "Change")

    def build():
        nightly.build_other_release()
        return (nightly.OTHER_RELEASE / "built").read_text()

    monkeypatch.chdir(tmp_path)
    Path("Makefile").write_text("setup build:\n\tcp version.py built\n")
    with pytest.raises(SystemExit, match="set OTHER="):
        build()
    nightly.git("init", "--quiet")
    commit("RELEASE = 1\n")
    with pytest.raises(SystemExit, match="set OTHER="):
        build()
    commit("RELEASE = 1\n# edited\n")
    commit("RELEASE = 2\n")
    assert build() == "RELEASE = 1\n"
    commit("RELEASE = 2\n# edited\n")
    assert build() == "RELEASE = 2\n"


@pytest.mark.system
@pytest.mark.parametrize(("first_status", "cost", "status"), [(0, "2", 0), (1, "1", 1), (3, "1", 0), (3, "2", 1)])
def test_counts_of_another_setup_are_replaced_by_counting_their_commit(
    tmp_path, monkeypatch, first_status, cost, status
):
    monkeypatch.chdir(tmp_path)
    files = {
        nightly.PYTHON: f'#!/bin/sh\ncase $# in 4) exit {first_status};; 5) cp built "$5";; 6) cmp cost "$6";; esac',
        nightly.STORED_COUNTS: "{}",
        ".venv/.native": "release 1",
        "Makefile": "setup:\nbuild-release:\n\tcp cost built\n",
        "cost": "1",
    }
    nightly.git("init", "--quiet")
    for changes in (files, {"cost": cost, "later": ""}):
        for name, text in changes.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(text)
            (tmp_path / name).chmod(0o755)
        nightly.git("add", "--force", ".")
        nightly.git("-c", "user.name=test", "-c", "user.email=test@example.com", "commit", "--message", "change")
    assert nightly.check_counts() == status
