"""Shows and installs the script with which a shell completes `flotta` commands. click generates the script."""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import NamedTuple

import click
import shellingham
from click.shell_completion import get_completion_class

from flotta.command_line.support import Exit, fail

PROGRAM = "flotta"
VARIABLE = "_FLOTTA_COMPLETE"
PROFILE_TIMEOUT_S = 30
_SHELLS_HINT = "completion works in bash, zsh and fish, and with click 8.5 or later in PowerShell"


class _Installation(NamedTuple):
    """Where a shell's script goes. Unless the shell finds it there, `startup_file` needs `startup_line`."""

    script: Path
    startup_file: Path | None = None
    startup_line: str = ""


def show(root: click.Command) -> None:
    print(_script(root, _current_shell()))


def install(root: click.Command) -> None:
    shell = _current_shell()
    script = _script(root, shell)
    try:
        installation = _installation(shell)
        installation.script.parent.mkdir(parents=True, exist_ok=True)
        installation.script.write_text(script, "utf-8")
        if installation.startup_file is not None:
            _append_once(installation.startup_file, installation.startup_line)
    except (OSError, subprocess.SubprocessError) as error:
        fail(f"completion cannot be installed: {error}", Exit.FAILED, "`flotta --show-completion` prints the script")
    print(f"{shell} completion installed in {installation.script}; it takes effect in the next shell that you start")


def _current_shell() -> str:
    try:
        name: str = shellingham.detect_shell()[0]
    except shellingham.ShellDetectionFailure:
        fail("no shell has started this command", Exit.USAGE, _SHELLS_HINT)
    return name


def _script(root: click.Command, shell: str) -> str:
    completion = get_completion_class("powershell" if shell == "pwsh" else shell)
    if completion is None:
        fail(f"there is no completion for {shell}", Exit.USAGE, _SHELLS_HINT)
    return completion(root, {}, PROGRAM, VARIABLE).source()


def _installation(shell: str) -> _Installation:
    home = Path.home()
    if shell == "bash":
        script = home / ".bash_completions" / f"{PROGRAM}.sh"
        return _Installation(script, home / ".bashrc", f"source '{script}'")
    if shell == "zsh":
        line = "fpath+=~/.zfunc; autoload -Uz compinit; compinit"
        return _Installation(home / ".zfunc" / f"_{PROGRAM}", home / ".zshrc", line)
    if shell == "fish":
        return _Installation(home / ".config" / "fish" / "completions" / f"{PROGRAM}.fish")
    query = [shell, "-NoProfile", "-Command", "[Console]::OutputEncoding = [Text.Encoding]::UTF8; $PROFILE"]
    profile = Path(subprocess.check_output(query, encoding="utf-8-sig", timeout=PROFILE_TIMEOUT_S).strip())
    name = f"{PROGRAM}-completion.ps1"
    return _Installation(profile.with_name(name), profile, f'. "$PSScriptRoot/{name}"')


def _append_once(path: Path, line: str) -> None:
    """Keeps the file's encoding. Windows PowerShell writes UTF-16; all others are supersets of ASCII."""
    with path.open("a+b") as file:
        file.seek(0)
        content = file.read()
        encoding = "utf-16-le" if content.startswith(b"\xff\xfe") else "utf-8"
        if line.encode(encoding) not in content:
            file.write(f"\n{line}\n".encode(encoding))
