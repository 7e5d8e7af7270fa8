"""Links and the pages that the source names lead somewhere, and pages stay short."""

import re
from functools import cache

import pytest

from scripts.website.navigation import DOCS, ROOT
from tests.harness.docs.manual_examples import run_page, run_program

PAGES = sorted(DOCS.rglob("*.md"))


def prose(page):
    return re.sub(r"(?ms)^ *```.*?^ *```", "", page.read_text("utf-8"))


@cache
def anchors(page):
    text = prose(page)
    headings = [re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-") for title in re.findall(r"(?m)^#+ (.*)", text)]
    return {*headings, *re.findall(r'<a id="(.*?)"', text)}


def exists(folder, address):
    name, _, anchor = address.partition("#")
    path = (folder / name).resolve()
    return path.exists() and (not anchor or anchor in anchors(path))


def test_links_reach_their_sections():
    broken = [
        (page.name, name + anchor)
        for page in [*PAGES, *ROOT.glob("*.md"), *ROOT.glob("bench/*.md"), *ROOT.glob("examples/**/README.md")]
        for name, anchor in re.findall(r"\]\(([\w./-]*)(#[\w-]+)?\)", prose(page))
        if not exists(page.parent, (name or page.name) + anchor)
    ]
    assert broken == []


def test_pages_named_in_the_source_exist():
    patterns = ("clients/**/*.py", "libs/**/*.py", "services/**/*.py", "deploy/**/*.y*ml", "proto/**/*.proto")
    paths = [path for pattern in patterns for path in ROOT.glob(pattern) if "flotta_proto" not in path.parts]
    named = {name for path in paths for name in re.findall(r"docs/[\w/-]+\.md(?:#[\w-]+)?", path.read_text("utf-8"))}
    assert named
    assert [name for name in named if not exists(ROOT, name)] == []


def test_only_reference_pages_are_long():
    long = [page for page in PAGES if len(page.read_text("utf-8").split()) > 2_000]
    assert [page.name for page in long if not page.is_relative_to(DOCS / "reference")] == []


def test_an_example_with_wrong_output_fails():
    with pytest.raises(AssertionError, match="printed:\n2"):
        run_program("page", "print(1 + 1)  # 3", {})


def test_a_section_of_a_guide_knows_only_the_names_from_the_top():
    guide = "```python\ntop = 1\n```\n## A\n```python\nearlier = top\n```\n## B\n```python\nearlier\n```"
    with pytest.raises(NameError, match="earlier"):
        run_page("how-to/guide.md", guide)
