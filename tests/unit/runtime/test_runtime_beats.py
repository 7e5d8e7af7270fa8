"""Periodic tasks share their wake-ups, and never wait for more than their period."""

from types import SimpleNamespace

import pytest
from flotta_runtime import beats


@pytest.mark.parametrize(
    ("now_s", "period_s", "wait_s"),
    [
        (100.2, 0.5, 0.3),
        (100.2, 2, 1.8),
        (100.499, 0.5, 0.001),
        (100.5, 0.5, 0.5),
        (100.4999999, 0.5, 0.5),
        (7, 0, 0.001),
    ],
)
def test_wait_ends_at_the_next_multiple_of_the_period(monkeypatch, now_s, period_s, wait_s):
    loop = SimpleNamespace(time=lambda: now_s)
    monkeypatch.setattr(beats, "asyncio", SimpleNamespace(get_running_loop=lambda: loop))
    assert beats.until_beat_s(period_s) == wait_s
