"""`--show-completion` and `--install-completion`, and the installed script in a real bash."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import shellingham

from tests.harness.client.built_command_line import run_main

pytestmark = pytest.mark.slow


def run_in(shell: str, flag: str, home: Path, monkeypatch: pytest.MonkeyPatch) -> tuple[object, bytes, bytes]:
    monkeypatch.setattr(shellingham, "detect_shell", lambda: (shell, f"/bin/{shell}"))
    return run_main([flag], {"HOME": str(home), "PATH": f"{home}{os.pathsep}{os.environ['PATH']}"})


@pytest.mark.parametrize(
    ("shell", "script"),
    [
        ("bash", ".bash_completions/flotta.sh"),
        ("zsh", ".zfunc/_flotta"),
        ("fish", ".config/fish/completions/flotta.fish"),
    ],
)
def test_shown_script_is_installed(shell: str, script: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    code, shown, _ = run_in(shell, "--show-completion", tmp_path, monkeypatch)
    assert code == 0 and f"_FLOTTA_COMPLETE={shell}_complete".encode() in shown
    assert run_in(shell, "--install-completion", tmp_path, monkeypatch)[0] == 0
    assert (tmp_path / script).read_bytes().strip() == shown.strip()


def test_bash_completes_after_installation(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    startup = tmp_path / ".bashrc"
    startup.write_bytes(b"# caf\xe9")
    for _ in range(2):
        run_in("bash", "--install-completion", tmp_path, monkeypatch)
    assert startup.read_bytes().startswith(b"# caf\xe9\n") and startup.read_bytes().count(b"source") == 1
    program = shutil.which("flotta", path=Path(sys.executable).parent)
    typing = f'. {startup}; COMP_WORDS=(flotta get --ev); COMP_CWORD=2; _flotta_completion {program}; echo "$COMPREPLY"'
    assert subprocess.check_output(["bash", "--norc", "-c", typing], text=True, timeout=60) == "--eventual\n"


def test_powershell_profile_keeps_its_encoding(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    profile = tmp_path / "profile.ps1"
    profile.write_bytes("\ufeff# mine".encode("utf-16-le"))
    (tmp_path / "pwsh").write_text(f"#!/bin/sh\necho {profile}\n")
    (tmp_path / "pwsh").chmod(0o755)
    assert run_in("pwsh", "--install-completion", tmp_path, monkeypatch)[0] == 0
    assert profile.read_text("utf-16") == '# mine\n. "$PSScriptRoot/flotta-completion.ps1"\n'
    assert "Register-ArgumentCompleter" in (tmp_path / "flotta-completion.ps1").read_text()


def test_unsupported_shell_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    code, _, errors = run_in("tcsh", "--install-completion", tmp_path, monkeypatch)
    assert code == 2 and b"no completion for tcsh" in errors
    assert not list(tmp_path.iterdir())


def test_outdated_script_says_how_to_replace_it() -> None:
    code, output, errors = run_main([], {"_FLOTTA_COMPLETE": "complete_bash"})
    assert (code, output) == (2, b"") and b"flotta --install-completion" in errors
