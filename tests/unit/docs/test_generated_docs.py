"""Generated pages match the current code. `make docs` regenerates them."""

from __future__ import annotations

import importlib.util
import sys
from pathlib import Path
from types import ModuleType

from scripts import gen_api_docs
from scripts.api_pages import REFERENCES

ROOT = Path(__file__).resolve().parents[3]


def script(name: str) -> ModuleType:
    spec = importlib.util.spec_from_file_location(name, ROOT / "scripts" / f"{name}.py")
    assert spec is not None
    assert spec.loader is not None
    sys.modules[name] = module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def test_the_command_reference_is_up_to_date() -> None:
    commands = script("gen_command_docs")
    assert commands.PAGE.read_text("utf-8") == commands.page(), "run `make docs`"


def test_the_admin_routes_are_up_to_date() -> None:
    routes = script("gen_route_docs")
    assert routes.PAGE.read_text("utf-8") == routes.page(), "run `make docs`"


def test_the_grpc_reference_is_up_to_date() -> None:
    grpc = script("gen_grpc_docs")
    assert grpc.PAGE.read_text("utf-8") == grpc.page(), "run `make docs`"


def test_the_api_references_are_up_to_date() -> None:
    for reference in REFERENCES:
        for page in reference.pages:
            text = (gen_api_docs.FOLDER / page.file).read_text("utf-8")
            assert text == gen_api_docs.render(reference, page), "run `make docs`"


def test_every_public_name_is_in_a_reference() -> None:
    """A new name of `flotta` needs a page in scripts/api_pages.py."""
    for reference in REFERENCES:
        modules = {importlib.import_module(page.module) for page in reference.pages}
        public = {name.removeprefix("Async") for module in modules for name in gen_api_docs.public_names(module)}
        assert public == {name for page in reference.pages for name in gen_api_docs.names_on(page)}
