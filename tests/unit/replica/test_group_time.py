"""Group time that is ahead of the clocks advances at the speed of real time."""

from __future__ import annotations

from flotta_replica.group_time import AHEAD_MS, GroupTime

NOON_MS = 1_700_000_000_000
HOUR_MS = 3_600_000


def test_group_ahead_of_the_clocks_advances_in_real_time() -> None:
    group = GroupTime()
    assert group.stamp_ms(NOON_MS + HOUR_MS, NOON_MS, 1_000) == NOON_MS + HOUR_MS
    assert group.is_ahead
    # An idle group's time stands in the log; here it does not.
    assert group.stamp_ms(NOON_MS + HOUR_MS, NOON_MS + 60_000, 61_000) == NOON_MS + HOUR_MS + 60_000
    assert group.stamp_ms(NOON_MS + 2 * HOUR_MS, NOON_MS + 60_000, 61_000) == NOON_MS + 2 * HOUR_MS
    caught_up_ms = NOON_MS + 3 * HOUR_MS
    assert group.stamp_ms(NOON_MS + 2 * HOUR_MS, caught_up_ms, 62_000) == caught_up_ms
    assert not group.is_ahead


def test_group_slightly_ahead_waits_for_the_clocks() -> None:
    assert GroupTime().stamp_ms(NOON_MS + AHEAD_MS, NOON_MS, 1_000) == NOON_MS
    assert GroupTime().stamp_ms(NOON_MS + AHEAD_MS + 1, NOON_MS, 1_000) == NOON_MS + AHEAD_MS + 1


def test_setting_clocks_back_costs_an_idle_group_no_time() -> None:
    group = GroupTime()
    for minute in range(30):  # since its last entry
        group.stamp_ms(NOON_MS, NOON_MS + minute * 60_000, minute * 60_000)
    back_ms = NOON_MS + 30 * 60_000 - HOUR_MS
    assert group.stamp_ms(NOON_MS, back_ms, 30 * 60_000) == NOON_MS + 30 * 60_000


def test_wrong_local_clock_at_startup_does_not_advance_the_group() -> None:
    group = GroupTime()
    assert group.stamp_ms(NOON_MS, NOON_MS + 8 * HOUR_MS, 0) == NOON_MS + 8 * HOUR_MS
    assert group.stamp_ms(NOON_MS, NOON_MS + 5_000, 200) == NOON_MS + 5_000, "now it has heard the others"
    assert not group.is_ahead


def test_idle_group_ignores_a_clock_jump_that_others_accepted() -> None:
    group = GroupTime()
    group.stamp_ms(NOON_MS, NOON_MS, 0)
    assert group.stamp_ms(NOON_MS, NOON_MS + 8 * HOUR_MS, 90_000) == NOON_MS + 8 * HOUR_MS
    assert group.stamp_ms(NOON_MS, NOON_MS + 95_000, 95_000) == NOON_MS + 95_000
    assert not group.is_ahead
