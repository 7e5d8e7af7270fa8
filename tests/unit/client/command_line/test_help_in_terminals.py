"""Help on plain terminals and in shell completion."""

from __future__ import annotations

import pytest
from click.testing import CliRunner

from tests.harness.client.built_command_line import command_line

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("term", "no_color", "is_styled"), [("xterm", "", True), ("xterm", "1", False), ("dumb", "", False)]
)
def test_headings_are_styled_only_when_enabled(term: str, no_color: str, is_styled: bool) -> None:
    ended = CliRunner(env={"TERM": term, "NO_COLOR": no_color}).invoke(command_line(), ["--help"], color=True)
    assert "Data:" in ended.stdout
    assert ("\x1b" in ended.stdout) is is_styled


@pytest.mark.parametrize(
    ("typed", "summary"),
    [
        ("rest", "Restore a backup, or an archive to a point in time."),
        ("mir", "Manage tables replicated from another cluster."),
    ],
)
def test_completion_shows_whole_summaries(typed: str, summary: str) -> None:
    environment = {"_FLOTTA_COMPLETE": "zsh_complete", "COMP_WORDS": f"flotta {typed}", "COMP_CWORD": "1"}
    assert summary in CliRunner(env=environment).invoke(command_line(), prog_name="flotta").stdout
