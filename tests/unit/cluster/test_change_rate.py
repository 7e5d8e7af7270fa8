"""Watchers get occasional changes immediately, and frequent ones in batches."""

from __future__ import annotations

from flotta_cluster.change_rate import LOOK_MS, ChangeRate


def test_load_counts_as_fast_but_sequential_changes_do_not() -> None:
    rate, now_ms = ChangeRate(0.0), 0.0
    for _ in range(200):  # a program that waits until each of its puts was delivered
        rate.add(1)
        now_ms += 2
        assert not rate.is_fast(now_ms)
    seen = []
    for _ in range(200):
        rate.add(5)
        now_ms += 2
        seen.append(rate.is_fast(now_ms))
    assert not seen[0] and all(seen[LOOK_MS:]), "it takes a moment to notice"
    now_ms += LOOK_MS
    rate.is_fast(now_ms)
    assert not rate.is_fast(now_ms + LOOK_MS)
