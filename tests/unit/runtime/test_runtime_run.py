"""The main program of a service, as a real process: signals and exit codes."""

from __future__ import annotations

import json
import os
import stat
import subprocess
import sys
from importlib.metadata import version
from pathlib import Path

import pytest

from tests.harness.processes import demo_service, forks

pytestmark = pytest.mark.slow


def run(mode: str, *flags: str, signals: str = "", folder: Path | str = ".") -> forks.Ended:
    return forks.run(
        (demo_service.__name__,), f"{demo_service.__name__}:main", [mode, signals, *flags], os.environ, folder
    )


@pytest.mark.parametrize(
    ("mode", "name"),
    [("serve", "SIGTERM"), ("serve", "SIGINT"), ("slow-start", "SIGTERM"), ("lose-terminal", "SIGHUP")],
)
def test_signal_exits_with_code_0(mode: str, name: str) -> None:
    code, output, errors = run(mode, signals=name)
    assert (code, output) == (0, "ready\n"), errors


def test_stalled_log_reader_blocks_neither_work_nor_exit() -> None:
    assert run("stalled-log", signals="SIGTERM")[:2] == (0, "dropped\nready\n")


def test_sighup_is_ignored_without_a_terminal() -> None:
    """As logrotate and ExecReload send it. Had it begun a stop, SIGTERM would be a second signal, with code 143."""
    code, _, errors = run("serve", signals="SIGHUP,SIGTERM")
    assert code == 0, errors
    assert "SIGHUP" in errors


def test_first_log_line_and_version_flag_name_the_release() -> None:
    assert json.loads(run("refuse").errors.splitlines()[0])["release"] == version("flotta")
    assert run("refuse", "--version") == (0, f"flotta-demo {version('flotta')}\n", "")


def test_created_files_are_private_to_the_user(tmp_path: Path) -> None:
    assert run("write", folder=tmp_path).errors.splitlines()[1:] == ["flotta-demo: written"]
    assert stat.S_IMODE((tmp_path / "written").stat().st_mode) == 0o600


@pytest.mark.parametrize(
    ("mode", "flags", "code", "words"),
    [
        ("refuse", (), 1, "flotta-demo: the data directory belongs to node-2\n"),
        ("refuse-later", (), 1, "flotta-demo: the cluster has another node-2\n"),
        ("bug", (), 1, "could not start: KeyError"),
        ("serve", ("--log-level", "loud"), 2, "flotta-demo: log_level"),
        ("invariant", (), 70, "two voters"),
        ("task", (), 70, "task work failed: ValueError: host failed"),
    ],
)
def test_exit_codes(mode: str, flags: tuple[str, ...], code: int, words: str) -> None:
    ended = run(mode, *flags)
    assert ended.code == code, ended.errors
    assert words in ended.errors


@pytest.mark.parametrize("mode", ["hang", "stuck-start", "stuck-thread"])
def test_a_stop_that_hangs_is_cut_off(mode: str) -> None:
    code, output, errors = run(mode, "--stop-timeout-ms", "50", signals="SIGTERM")
    assert (code, output) == (75, "ready\n")
    assert "took too long" in errors


def test_program_restarts_once_in_the_same_process() -> None:
    """Not forked: it runs its own command line again."""
    command = [sys.executable, demo_service.__file__, "restart", ""]
    process = subprocess.Popen(
        command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    )
    output, errors = process.communicate(timeout=60)
    assert (output, process.returncode) == ("ready\nready\n", 70), errors
    assert errors.count("the process is restarting: task work failed: RestartNeeded: a file is damaged") == 1
    started = [line for line in errors.splitlines() if '"event": "started"' in line]
    assert [f'"pid": {process.pid}' in line for line in started] == [True, True]
