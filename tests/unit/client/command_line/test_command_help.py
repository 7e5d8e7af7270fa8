"""`flotta --help` fits one screen, and each command's own help is complete and wraps cleanly."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from importlib.metadata import EntryPoint
from itertools import pairwise
from typing import Any

import click
import pytest
from click.testing import CliRunner
from flotta.command_line import app
from flotta.command_line.help_pages import description, options

from tests.harness.client.built_command_line import command_line

pytestmark = pytest.mark.slow

ROOT: Any = command_line()
SECTIONS = ["Data", "Tables", "Cluster", "Backups and access"]
ROWS_MAX = 46


def walk(command: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    yield path, command
    for name, inner in getattr(command, "commands", {}).items():
        yield from walk(inner, f"{path} {name}".strip())


COMMANDS = dict(walk(ROOT))


def help_of(path: str, columns: int = 80, application: click.Group | None = None) -> str:
    words = [*path.split(), "--help"]
    ended = CliRunner(env={"COLUMNS": str(columns)}).invoke(application or command_line(), words, prog_name="flotta")
    assert ended.exit_code == 0, ended.output
    return ended.stdout


@pytest.mark.parametrize("is_dev_installed", [True, False])
def test_the_overview_fits_one_screen(monkeypatch: pytest.MonkeyPatch, is_dev_installed: bool) -> None:
    if not is_dev_installed:
        missing = [EntryPoint(name, "no_such_package:command", app.COMMAND_GROUP) for name in ("dev", "server")]
        monkeypatch.setattr(app, "entry_points", lambda group: missing)
    lines = help_of("", application=app.build()).splitlines()
    assert len(lines) <= ROWS_MAX
    assert max(map(len, lines)) < 80
    listing = lines[lines.index("Data:") : -1]
    assert [line.rstrip(":") for line in listing if not line.startswith(" ")] == SECTIONS
    assert sorted(line.split()[0] for line in listing if line.startswith(" ")) == sorted(ROOT.commands)
    assert listing[listing.index("Tables:") + 1].startswith("  table ")


def test_global_options_are_one_step_away() -> None:
    assert "flotta --help-all" in " ".join(help_of("").split())
    everything = CliRunner().invoke(command_line(), ["--help-all"]).stdout
    for text in ("FLOTTA_GATEWAY", *(option.opts[0] for option in options(ROOT))):
        assert text in everything


@pytest.mark.parametrize("path", ["", "table", "credential"])
def test_a_group_without_a_command_prints_its_help(path: str) -> None:
    ended = CliRunner(env={"COLUMNS": "80"}).invoke(command_line(), path.split(), prog_name="flotta")
    assert (ended.exit_code, ended.stdout) == (2, help_of(path))


@pytest.mark.parametrize("path", COMMANDS)
def test_every_command_has_a_summary_and_examples_that_parse(path: str) -> None:
    about = description(COMMANDS[path])
    assert about.summary.endswith(".") and len(about.summary) <= 60
    assert all(option.help and (option.is_flag or option.metavar) for option in options(COMMANDS[path]))
    assert about.examples
    for example in about.examples:
        words = shlex.split(example)
        words = words[words.index("flotta") + 1 :]
        words = words[: min((words.index(sign) for sign in "|>" if sign in words), default=None)]
        assert f"{parse(words)} ".startswith(f"{path} ".lstrip()), example


def parse(words: list[str]) -> str:
    """Parses a command line without running it, and returns the command that it selects."""
    command, context, names = ROOT, None, ["flotta"]
    while True:
        context = command.make_context(names[-1], list(words), parent=context)
        if not hasattr(command, "commands") or (command.invoke_without_command and words[0] not in command.commands):
            return " ".join(names[1:])
        name = next((word for word in words if word in command.commands), "list")
        words = words[words.index(name) + 1 :] if name in words else words
        command = command.commands[name]
        names.append(name)


@pytest.mark.parametrize("columns", [60, 80, 120])
def test_paragraphs_are_refilled_and_examples_are_verbatim(columns: int) -> None:
    width = min(columns, 100) - 1
    for path, command in list(COMMANDS.items())[1:]:
        text, about = help_of(path, columns), description(command)
        assert max(map(len, text.splitlines())) <= width, path
        assert "\n".join(["Examples:", *(f"  {line}" for line in about.examples)]) in text
        blocks = {" ".join(block.split()): block.splitlines() for block in text.split("\n\n")}
        for paragraph in about.paragraphs:
            lines = blocks[paragraph]
            assert all(len(f"{line} {below.split()[0]}") > width for line, below in pairwise(lines))
        for option in options(command):
            assert option.help in " ".join(text.split()), "a word was split"
