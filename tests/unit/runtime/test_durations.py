"""Durations have one syntax in flags and settings, and need a unit unless their name has one."""

from __future__ import annotations

from pathlib import Path
from typing import ClassVar

import pytest
from flotta_cluster.times import format_duration, parse_duration
from flotta_runtime.config.setting_types import DurationMs, Retention
from flotta_runtime.config.settings import Settings
from flotta_runtime.config.settings_load import SettingsError, Sources, load_settings, render_config
from hypothesis import given
from hypothesis import strategies as st


class Demo(Settings):
    """A service with both kinds of durations."""

    service: ClassVar[str] = "demo"
    keep: Retention = 86_400_000
    tick_ms: DurationMs = 100


@pytest.mark.parametrize(
    ("text", "duration_ms"),
    [("7d", 604_800_000), ("12h", 43_200_000), (" 30 m ", 1_800_000), ("90s", 90_000), ("250ms", 250), ("0d", 0)],
)
def test_a_unit_multiplies(text: str, duration_ms: int) -> None:
    assert parse_duration(text) == duration_ms


def test_only_zero_needs_no_unit() -> None:
    assert parse_duration("0") == 0
    with pytest.raises(ValueError, match="'90' needs a unit: ms, s, m, h or d"):
        parse_duration("90")


@pytest.mark.parametrize(
    "text", ["", "1.5", "7days", "7D", "d", "1.5d", "-1d", "+1d", "1_0d", "٣d", "soon", "9" * 5000 + "d"]
)
def test_invalid_duration_gets_a_short_error(text: str) -> None:
    with pytest.raises(ValueError, match="write a whole number with ms, s, m, h or d") as caught:
        parse_duration(text)
    assert len(str(caught.value)) < 150


@given(st.integers(0, 1 << 60) | st.builds(lambda n, unit: n * unit, st.integers(0, 5000), st.just(86_400_000)))
def test_durations_round_trip(duration_ms: int) -> None:
    assert parse_duration(format_duration(duration_ms)) == duration_ms


def test_setting_needs_a_unit_in_every_source(tmp_path: Path) -> None:
    file = tmp_path / "demo.toml"
    file.write_text("keep = 604800")
    for flags, environ in (
        (["--keep", "604800"], {}),
        ([], {"FLOTTA_DEMO_KEEP": "604800"}),
        (["--config", str(file)], {}),
    ):
        with pytest.raises(SettingsError, match="keep: '604800' needs a unit"):
            load_settings(Demo, flags, environ)


def test_file_takes_zero_and_milliseconds_as_numbers(tmp_path: Path) -> None:
    file = tmp_path / "demo.toml"
    file.write_text("keep = 0\ntick_ms = 90")
    settings = load_settings(Demo, ["--config", str(file)], {})
    assert (settings.keep, settings.tick_ms) == (0, 90)


@pytest.mark.parametrize("keep", ["0", "36h", "60001ms"])
def test_printed_config_can_be_loaded(tmp_path: Path, keep: str) -> None:
    settings = load_settings(Demo, ["--keep", keep], {})
    file = tmp_path / "demo.toml"
    file.write_text(render_config(settings, Sources()))
    assert load_settings(Demo, ["--config", str(file)], {}) == settings
