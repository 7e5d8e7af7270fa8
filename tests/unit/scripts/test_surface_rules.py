"""Which changes the list of public interfaces accepts, and that regenerating it never drops an entry."""

import importlib
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]


@pytest.fixture
def surface(monkeypatch):
    monkeypatch.syspath_prepend(ROOT)
    return importlib.import_module("scripts.gen_public_surface")


def released(key, value="", *, ttl_ms=0): ...


async def awaited(key, value="", *, ttl_ms=0): ...


@pytest.mark.parametrize(
    ("changed", "problem"),
    [
        (lambda key, value="", more=None, *, ttl_ms=0, other=1: None, None),
        (lambda key=b"", value="", *, ttl_ms=0: None, None),
        (lambda name, value="", *, ttl_ms=0: None, "put has lost 1:key"),
        (lambda key, *, value="", ttl_ms=0: None, "put has lost 2:value=''"),
        (lambda key, /, value="", *, ttl_ms=0: None, "put has lost 1:key"),
        (lambda key, value="": None, "put has lost ttl_ms=0"),
        (lambda key, value="", *, ttl_ms=5: None, "put has lost ttl_ms=0"),
        (lambda key, value="", *, ttl_ms=0, table: None, "put now requires table"),
        (awaited, "put has lost def"),
    ],
)
def test_a_signature_may_only_grow(surface, changed, problem):
    words = importlib.import_module("scripts.public_interfaces")._signature
    assert next(surface.breaks({"put": words(released)}, {"put": words(changed)}), None) == problem


@pytest.mark.parametrize("check", [False, True])
def test_an_interface_that_is_gone_stays_on_the_list(surface, tmp_path, check):
    path, text = tmp_path / "list", surface.text_of({"make up": [], "metric m": ["gauge", "label:table"]})
    path.write_text(text)
    problems = surface.update(path, lambda: {"make new": [], "metric m": ["gauge"]}, check=check)
    assert problems[:2] == ["make up is gone", "metric m has lost label:table"]
    assert path.read_text() == text


def test_an_addition_only_needs_regenerating(surface, tmp_path):
    """The list has a line twice, as after a merge."""
    path, current = tmp_path / "list", {"make new": ["required:x"], "command c": ["--a", "--b", "--c"]}
    path.write_text("command c | --a\ncommand c | --b\n")
    assert surface.update(path, lambda: current, check=True) == ["list lacks new interfaces: run `make docs`"]
    assert surface.update(path, lambda: current, check=False) == []
    assert surface.parse(path.read_text()) == current
    assert surface.update(path, lambda: current, check=True) == []
