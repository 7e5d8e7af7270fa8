"""`python -m bench`: its index, and the arguments of its commands."""

from __future__ import annotations

import subprocess
import sys

import pytest

from bench import ROOT
from bench.commands import COMMANDS, main


def test_index_lists_every_command_without_importing_it() -> None:
    command = [sys.executable, "-v", "-m", "bench", "--help"]  # -v logs every import
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=60, check=True)
    lines = [line.split(maxsplit=1) for line in done.stdout.splitlines()]
    assert [name for name, command in COMMANDS.items() if [name, command.summary] not in lines] == []
    imported = {line.split("'")[1] for line in done.stderr.splitlines() if line.startswith("import 'bench")}
    assert imported == {"bench", "bench.commands"}


def test_every_command_is_in_the_index() -> None:
    paths = [path for path in (ROOT / "bench").rglob("*.py") if "command_parser(__name__" in path.read_text("utf-8")]
    modules = {".".join(path.relative_to(ROOT).with_suffix("").parts) for path in paths}
    assert modules == {command.module for command in COMMANDS.values()}


@pytest.mark.parametrize("name", COMMANDS)
def test_each_command_prints_its_help(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as exited:
        main([name, "--help"])
    assert exited.value.code == 0
    assert f"python -m bench {name}" in capsys.readouterr().out.splitlines()[0]


def test_an_unknown_command_is_refused(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as exited:
        main(["sock"])
    assert exited.value.code == 2
    error = capsys.readouterr().err
    assert "invalid choice: 'sock'" in error and "soak" in error
