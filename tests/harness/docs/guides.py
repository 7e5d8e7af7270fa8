"""The steps of the operators' guides: each `sh` block, with the `text` block that follows it as its output."""

from __future__ import annotations

import re
import textwrap
from dataclasses import dataclass
from pathlib import Path

GUIDES = Path(__file__).resolve().parents[3] / "docs/how-to"
STEP = re.compile(r"(?ms)^ *```sh\n(.*?)^ *```\n(?:\n *```text\n(.*?)^ *```)?")
CHECK = re.compile(
    r"(sudo )?flotta "
    r"(status|nodes|shards|ops|check|archive|table list|server list|ready .*|.* --dry-run|recover (?!.*--yes).*)"
)
"""Commands that change nothing."""


@dataclass(frozen=True)
class Step:
    script: str
    output: str = ""

    @property
    def is_check(self) -> bool:
        return all(map(CHECK.fullmatch, self.script.splitlines()))

    def replace(self, example: str, actual: str) -> Step:
        """For a name or time that a guide gives as an example."""
        assert example in self.script, f"{example!r} is not in: {self.script}"
        return Step(self.script.replace(example, actual), self.output.replace(example, actual))


def steps(guide: str) -> list[Step]:
    return [Step(*map(textwrap.dedent, blocks)) for blocks in STEP.findall(_text(guide))]


def settings(guide: str) -> list[str]:
    """The guide's `toml` blocks."""
    return [textwrap.dedent(block) for block in re.findall(r"(?ms)^ *```toml\n(.*?)^ *```", _text(guide))]


def _text(guide: str) -> str:
    return (GUIDES / f"{guide}.md").read_text("utf-8")
