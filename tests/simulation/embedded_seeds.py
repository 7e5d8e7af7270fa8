"""How many seeds the tests of the embedded database try. `SIM_EMBEDDED_SEEDS` sets the number, `SIM_BASE` the first.
`make nightly` tries more."""

from __future__ import annotations

import os

import pytest


def seeds(count: int) -> pytest.MarkDecorator:
    """A test with this many values for `seed`, unless the environment overrides them."""
    first = int(os.environ.get("SIM_BASE", "1"))
    return pytest.mark.parametrize("seed", range(first, first + int(os.environ.get("SIM_EMBEDDED_SEEDS", str(count)))))
