"""Rules for the operators' guides, also future ones."""

from __future__ import annotations

import re

from tests.harness.cluster.process_cluster import ROOT
from tests.harness.docs.guides import GUIDES

SUBJECTS = ("production", "deploy", "secure", "operate", "back-up", "recover", "troubleshoot")
TESTS = (
    "tests/campaigns/production/deployment.py",
    "tests/campaigns/production/story.py",
    "tests/system/docs/installation.py",
    "tests/system/docs/test_operator_guides.py",
    "tests/system/docs/test_coordinator_guide.py",
    "tests/e2e/docs/test_docs_mirrors.py",
)
TESTED_ELSEWHERE = ("kubernetes", "large-machines")  # tests/campaigns/kubernetes, tests/system/deploy
COMMANDS = {
    guide: "".join(re.findall(r"(?ms)^ *```(?:sh|console)\n(.*?)^ *```", guide.read_text("utf-8")))
    for subject in SUBJECTS
    for guide in (GUIDES / subject).glob("*.md")
    if not guide.name.startswith(TESTED_ELSEWHERE)
}


def test_a_test_names_every_guide_with_commands():
    source = "".join((ROOT / test).read_text("utf-8") for test in TESTS).replace('.md"', '"')
    guides = [guide for guide, commands in COMMANDS.items() if commands]
    assert guides
    assert [guide.name for guide in guides if f'{guide.parent.name}/{guide.stem}"' not in source] == []


def test_guides_that_run_flotta_link_to_its_configuration():
    guides = [guide for guide, commands in COMMANDS.items() if re.search(r"(?m)^ *(\w+\$ )?flotta ", commands)]
    guides = [guide for guide in guides if guide.parent.name != "production"]  # `flotta server` needs none
    without_link = [guide.name for guide in guides if "connect-command-line.md" not in guide.read_text("utf-8")]
    assert without_link == ["connect-command-line.md"]


def test_no_guide_needs_curl():
    assert [guide.name for guide, commands in COMMANDS.items() if "curl " in commands] == []
