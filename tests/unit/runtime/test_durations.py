"""Durations with units, as settings take them."""

from __future__ import annotations

import pytest
from flotta_runtime.config.durations import duration_text, parse_duration
from hypothesis import given
from hypothesis import strategies as st


@pytest.mark.parametrize(
    ("text", "duration_ms"),
    [("7d", 604_800_000), ("12h", 43_200_000), (" 30 m ", 1_800_000), ("90s", 90_000), ("250ms", 250), ("0d", 0)],
)
def test_a_unit_multiplies(text: str, duration_ms: int) -> None:
    assert parse_duration(text) == duration_ms


@pytest.mark.parametrize("value", ["4096", "1_000", "", "1.5", 7, None, 2.5])
def test_value_without_a_unit_is_passed_through(value: object) -> None:
    assert parse_duration(value) is value


@pytest.mark.parametrize("text", ["7days", "7D", "d", "1.5d", "-1d", "+1d", "1_0d", "٣d", "soon", "9" * 5000 + "d"])
def test_invalid_duration_gets_a_short_error(text: str) -> None:
    with pytest.raises(ValueError, match="write a whole number with ms, s, m, h or d, such as 7d") as caught:
        parse_duration(text)
    assert len(str(caught.value)) < 150


@given(st.integers(0, 1 << 60) | st.builds(lambda n, unit: n * unit, st.integers(0, 5000), st.just(86_400_000)))
def test_durations_round_trip(duration_ms: int) -> None:
    text = duration_text(duration_ms)
    assert int(text) == duration_ms if text.isdecimal() else parse_duration(text) == duration_ms
