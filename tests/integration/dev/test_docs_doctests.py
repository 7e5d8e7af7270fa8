"""The examples of the SDK's pages and of its package run against a real cluster, and print what they say."""

from __future__ import annotations

import doctest
import re
import threading
from pathlib import Path

import flotta
import pytest
from dev_process import dev

ROOT = Path(__file__).resolve().parents[3]
PAGES = [
    ROOT / "docs" / name
    for name in ("sdk.md", "locks.md", "primatomic.md", "modelling.md", "keys.md", "typed-values.md")
]
BLOCK = re.compile(r"^```pycon\n(.*?)^```", re.MULTILINE | re.DOTALL)
MODULE = re.compile(r"into a module, here `(\w+)\.py`:\n\n```python\n(.*?)^```", re.MULTILINE | re.DOTALL)
"""Functions that a page gives to the storage nodes."""


def test_the_examples_print_what_the_page_says(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    ((name, code),) = MODULE.findall((ROOT / "docs" / "sdk.md").read_text())
    (tmp_path / f"{name}.py").write_text(code)
    environ = {"PYTHONPATH": str(tmp_path), "FLOTTA_STORAGE_FUNCTIONS": name}
    with dev(tmp_path / "data", "--shards", "4", **environ) as run:
        run.announced()
        where = run.endpoints()
        pages = {page.name: "\n".join(BLOCK.findall(page.read_text())) for page in PAGES}
        pages["flotta"] = flotta.__doc__ or ""
        for name, text in pages.items():
            text = text.replace("localhost:7000", where["gateway"]).replace("localhost:9001", where["coordinators"])
            before = set(threading.enumerate())
            test = doctest.DocTestParser().get_doctest(text, {}, name, name, 0)
            assert test.examples, f"{name} shows nothing"
            results = doctest.DocTestRunner(optionflags=doctest.ELLIPSIS).run(test)
            assert results.failed == 0, f"{results.failed} of {results.attempted} examples of {name} failed"
            for thread in set(threading.enumerate()) - before:
                if thread.name == "flotta":
                    thread.join(10)
                    assert not thread.is_alive(), f"the examples of {name} leave a client, watch or live copy open"
        with flotta.Client(where["gateway"], timeout_ms=30_000) as client:
            shop = client.table("shop")
            stock = shop.get("pear")
            with pytest.raises(flotta.PreconditionFailedError, match="there are only"):
                shop.call("reserve", "pear", 100)
            assert shop.get("pear") == stock
