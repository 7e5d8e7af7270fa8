"""Runs the manual's Python examples against the `flotta dev` in ./data. As a program, it prints the number of pages.

A page's `python` blocks form one program, after which its handlers get their jobs. In a guide, each `##` section
is a program that knows only the names from the top of the page, because readers jump to it. A comment after a `print`
is the expected output. The `pycon` blocks form one doctest. All pages share the server, so each needs its own keys.
"""

from __future__ import annotations

import doctest
import io
import json
import os
import re
import threading
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stdout
from pathlib import Path
from typing import Any
from unittest.mock import patch

import flotta
from flotta._core.queues.handlers import REGISTERED
from flotta.testing import run_jobs

DOCS = Path(__file__).resolve().parents[3] / "docs"
TESTED_ELSEWHERE = (
    "tutorial/tutorial.md",
    "how-to/embedded/*",
    "how-to/frameworks/*",
    "how-to/migrate/*",
    "how-to/test/*",
    "how-to/jobs/deploy-workers.md",
)
"""Pages whose examples need a framework, other packages or files of their own."""
SECTIONS_TESTED_ELSEWHERE = ("Backfill or migrate all existing rows",)
SIGNATURES = ("reference/*-reference.md", "reference/sdk-reference/*")
EXPECTED = re.compile(r"^ *print\(.*\)  # (.*)", re.MULTILINE)
MODULE = re.compile(r"into a module, here `(\w+)\.py`:\n\n```python\n(.*?)^```", re.MULTILINE | re.DOTALL)


def code_of(text: str, language: str) -> str:
    return "\n".join(re.findall(rf"^```{language}\n(.*?)^```", text, re.MULTILINE | re.DOTALL))


def pages() -> list[Path]:
    with_code = [page for page in sorted(DOCS.rglob("*.md")) if code_of(page.read_text("utf-8"), "py(?:thon|con)")]
    return [page for page in with_code if not any(map(page.match, (*TESTED_ELSEWHERE, *SIGNATURES)))]


def write_functions(folder: Path) -> dict[str, str]:
    """Write the functions that a page gives to the storage nodes. Returns the environment for `flotta dev`."""
    ((name, code),) = MODULE.findall((DOCS / "how-to/data/use-transactions.md").read_text("utf-8"))
    (folder / f"{name}.py").write_text(code)
    return {"PYTHONPATH": str(folder), "FLOTTA_STORAGE_FUNCTIONS": name}


def run_program(name: str, code: str, variables: dict[str, Any]) -> None:
    earlier_handlers = len(REGISTERED)
    try:
        with redirect_stdout(io.StringIO()) as output:
            exec(compile(code, name, "exec", dont_inherit=True), variables)
            for handler in REGISTERED[earlier_handlers:]:
                assert run_jobs(handler.queue), f"a handler of {name} gets no job"
    finally:
        del REGISTERED[earlier_handlers:]
    assert output.getvalue().splitlines() == EXPECTED.findall(code), f"{name} printed:\n{output.getvalue()}"


@contextmanager
def namespace(inherited: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """The variables of a program. A client that it creates is closed afterwards."""
    variables = dict(inherited)
    try:
        yield variables
    finally:
        if variables.get("client") is not inherited.get("client"):
            variables["client"].close()


def run_page(name: str, text: str) -> None:
    top, *sections = text.split("\n## ") if "how-to" in Path(name).parts else [text]
    with namespace({"__name__": "__main__"}) as shared:
        run_program(f"the code of {name}", code_of(top, "python"), shared)
        for section in sections:
            heading = section.partition("\n")[0]
            if heading not in SECTIONS_TESTED_ELSEWHERE:
                with namespace(shared) as variables:
                    run_program(f"{name}, {heading}", code_of(section, "python"), variables)


def run_session(name: str, session: str) -> None:
    test = doctest.DocTestParser().get_doctest(session, {}, name, name, 0)
    results = doctest.DocTestRunner(optionflags=doctest.ELLIPSIS).run(test)
    assert results.failed == 0, f"{results.failed} of {results.attempted} examples of {name} failed"


def run_examples() -> int:
    gateway = json.loads(Path("data/endpoints.json").read_text())["gateway"]
    texts = {str(page): MODULE.sub("", page.read_text("utf-8")) for page in pages()}
    texts["flotta"] = f"```pycon\n{flotta.__doc__}\n```"
    for name, text in texts.items():
        text = text.replace("localhost:7000", gateway)
        before = set(threading.enumerate())
        with patch.dict(os.environ, FLOTTA_URL=f"flotta://{gateway}?timeout_ms=30000"):
            run_page(name, text)
            run_session(name, code_of(text, "pycon"))
        for thread in set(threading.enumerate()) - before:
            if thread.name == "flotta":
                thread.join(10)
                assert not thread.is_alive(), f"the examples of {name} leave a client, watch or live copy open"
    return len(texts)


if __name__ == "__main__":
    print(f"{run_examples()} pages passed")
