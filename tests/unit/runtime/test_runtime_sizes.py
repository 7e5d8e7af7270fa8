"""Sizes with units, as settings take them."""

from __future__ import annotations

import pytest
from flotta_runtime.config.sizes import parse_size, size_text
from hypothesis import given
from hypothesis import strategies as st


@pytest.mark.parametrize(
    ("text", "size_bytes"),
    [("4KiB", 4096), ("512MiB", 512 << 20), (" 2 GiB ", 2 << 30), ("1TiB", 1 << 40), ("0MiB", 0)],
)
def test_a_unit_multiplies(text: str, size_bytes: int) -> None:
    assert parse_size(text) == size_bytes


@pytest.mark.parametrize("value", ["4096", "1_000", "", "1.5", 7, None, 2.5])
def test_value_without_a_unit_is_passed_through(value: object) -> None:
    assert parse_size(value) is value


@pytest.mark.parametrize(
    "text", ["2GB", "2G", "2gib", "GiB", "1.5GiB", "-1MiB", "+1MiB", "1_0MiB", "٣MiB", "soon", "9" * 5000 + "MiB"]
)
def test_invalid_size_gets_a_short_error(text: str) -> None:
    with pytest.raises(
        ValueError, match="write a number of bytes, or a whole number with KiB, MiB, GiB or TiB"
    ) as caught:
        parse_size(text)
    assert len(str(caught.value)) < 150


@given(st.integers(0, 1 << 60) | st.builds(lambda n, shift: n << shift, st.integers(0, 5000), st.integers(0, 45)))
def test_sizes_round_trip(size_bytes: int) -> None:
    text = size_text(size_bytes)
    assert int(text) == size_bytes if text.isdecimal() else parse_size(text) == size_bytes
