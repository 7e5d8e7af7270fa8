"""Runs the examples of a page of the manual against the cluster at `url`."""

import doctest
import re
from pathlib import Path

DOCS = Path(__file__).resolve().parents[2] / "docs"


def blocks(page: str, language: str, url: str, *, start: str = "", end: str = "") -> str:
    """The code between the headings `start` and `end`."""
    text = (DOCS / page).read_text().replace("flotta://localhost:7000", url)
    text = text[text.index(start) : text.index(end) if end else None]
    return "\n".join(re.findall(rf"^```{language}\n(.*?)^```", text, re.MULTILINE | re.DOTALL))


def run_examples(page: str, url: str) -> None:
    test = doctest.DocTestParser().get_doctest(blocks(page, "pycon", url), {"__name__": "__main__"}, page, page, 0)
    results = doctest.DocTestRunner().run(test)
    assert results.attempted and not results.failed, f"{page}: {results}"
