"""The commands and values of the manual, which the steps run as they are written there."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Any

import yaml

from tests.campaigns.kubernetes.kubectl import run
from tests.campaigns.kubernetes.programs import ROOT
from tests.harness.docs.guides import Step, all_steps, anchor_of

GUIDES = sorted((ROOT / "docs/how-to/deploy").glob("kubernetes*.md"))
FOLDER = Path("/run/node/operator")
VALUES = Path("my-values.yaml")
SMALL = {
    "coordinators": {"cpu": "200m"},
    "storage": {"cpu": "200m", "memoryMiB": 1024},
    "gateways": {"cpu": "200m"},
}
"""The page's requests exceed a machine with two cores."""


def blocks(heading: str, language: str = "sh") -> list[str]:
    """The code blocks between a heading and the next one."""
    text = "".join(guide.read_text() for guide in GUIDES)
    (section,) = re.findall(rf"^#+ {re.escape(heading)}\n(.*?)(?=^#+ |\Z)", text, re.MULTILINE | re.DOTALL)
    return re.findall(rf"^```{language}\n(.*?)^```", section, re.MULTILINE | re.DOTALL)


def step_under(heading: str, block: int = 0) -> Step:
    anchor = anchor_of(heading)
    return [step for step in all_steps() if re.fullmatch(rf"deploy/kubernetes.*#{anchor}", step.section)][block]


def follow(heading: str, block: int = 0, *, node: str = "") -> str:
    """Run a block, and return its output. `node` replaces the storage node that the page names as an example."""
    step = step_under(heading, block)
    output = run("bash", "-ec", re.sub(r"flotta-storage-\d-[0-9a-f]{6}", node, step.script))
    step.record()
    return output


def console_commands() -> list[str]:
    (row,) = re.findall(r"^\| on Kubernetes .*", (ROOT / "docs/how-to/operate/connect.md").read_text(), re.MULTILINE)
    return re.findall(r"`(kubectl [^`]+)`", row)


def enter_folder() -> None:
    """Change to a folder in which the page's paths exist. It lasts as long as the cluster."""
    FOLDER.mkdir(exist_ok=True)
    os.chdir(FOLDER)
    if not VALUES.exists():
        Path("deploy").symlink_to(ROOT / "deploy")
        VALUES.write_text(blocks("Installing", "yaml")[0] + "allowPlaintext: true\n")  # later steps turn TLS on
        set_values(**SMALL)


def set_values(**sections: dict[str, Any]) -> None:
    values = yaml.safe_load(VALUES.read_text())
    VALUES.write_text(yaml.safe_dump(values | {name: values.get(name, {}) | new for name, new in sections.items()}))
