"""docs/reference/configuration.md matches the settings classes."""

from __future__ import annotations

import importlib.util
import re
from pathlib import Path

import pytest
from flotta_runtime.config.settings import Settings
from flotta_runtime.config.settings_load import variables
from flotta_runtime.config.timers import settable_fields

ROOT = Path(__file__).resolve().parents[3]
spec = importlib.util.spec_from_file_location("gen_config_docs", ROOT / "scripts" / "gen_config_docs.py")
if spec is None or spec.loader is None:
    raise RuntimeError("scripts/gen_config_docs.py is missing")
gen_config_docs = importlib.util.module_from_spec(spec)
spec.loader.exec_module(gen_config_docs)


def settings_classes() -> list[type[Settings]]:
    return [gen_config_docs._settings(package) for package in gen_config_docs.SERVICES]


def test_the_page_is_up_to_date() -> None:
    written = gen_config_docs.PAGE.read_text("utf-8")
    assert written == gen_config_docs.page(), "run python scripts/gen_config_docs.py"


@pytest.mark.parametrize("settings", settings_classes(), ids=lambda found: str(found.service))
def test_every_field_is_described(settings: type[Settings]) -> None:
    assert [name for name, info in settable_fields(settings).items() if not info.description] == []


@pytest.mark.parametrize("settings", settings_classes(), ids=lambda found: str(found.service))
def test_every_setting_is_listed_once(settings: type[Settings]) -> None:
    """In the table of all services, or in that of its own."""
    sections = dict(part.split("\n", 1) for part in gen_config_docs.page().split("\n## "))
    own = re.findall(r"^\| `(\w+)`", sections[gen_config_docs._command(settings)], re.MULTILINE)
    shared = re.findall(r"^\| `(\w+)` .* \| ([^|]*) \|$", sections["Settings of all services"], re.MULTILINE)
    found = [*own, *(name for name, only_for in shared if not only_for or settings.service in only_for.split(", "))]
    assert sorted(found) == sorted(gen_config_docs._documented(settings))


@pytest.mark.parametrize("name", ["internal_token", "api_key"])
def test_required_secret_is_not_shown_as_optional(name: str) -> None:
    (row,) = re.findall(rf"^\| `{name}` .*", gen_config_docs.page(), re.MULTILINE)
    assert f"| required, here or as `{name}_file` |" in row


def test_no_variable_means_two_things() -> None:
    for settings in settings_classes():
        names = [variable for name in settings.model_fields for variable in variables(settings, name)]
        assert len(set(names)) == len(names)
