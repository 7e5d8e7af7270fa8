"""How the figures of several processes become the lines of a plot."""

from __future__ import annotations

from math import nan

from flotta_admin.console.plots import ERRORS, PERIOD_MS, SHOWN_MIN, SLOTS, Measured, Merged, rounded

NOW_MS = 1_700_000_000_000 // PERIOD_MS * PERIOD_MS + 4_000


def steady(values: list[float], figure: str = "gets", newest_age_ms: int = 1_000) -> Measured:
    ages_ms = [newest_age_ms + PERIOD_MS * back for back in reversed(range(len(values)))]
    return Measured(ages_ms, {figure: values})


def test_rates_of_gateways_are_added_up_though_they_measure_at_other_moments() -> None:
    merged = Merged([steady([10, 20, 30], newest_age_ms=5_000), steady([1, 2, 3], newest_age_ms=9_000)], NOW_MS)
    assert merged.values("gets")[-3:] == [11, 22, 33]
    assert merged.times_ms[-1] == NOW_MS - 4_000


def test_of_durations_the_greatest_counts() -> None:
    processes = [steady([1, 9], "put_p99_ms", 5_000), steady([4, nan], "put_p99_ms", 5_000)]
    assert Merged(processes, NOW_MS).values("put_p99_ms")[-2:] == [4, 9]


def test_a_process_that_has_ended_leaves_a_gap() -> None:
    merged = Merged([steady([5, 6], newest_age_ms=13_000 + 3 * PERIOD_MS)], NOW_MS)
    assert merged.values("gets")[-5:] == [5, 6, None, None, None]


def test_a_value_that_is_not_known_yet_does_not_count_as_the_one_before() -> None:
    assert Merged([steady([7, nan], newest_age_ms=5_000)], NOW_MS).values("gets")[-2:] == [7, None]


def test_a_young_cluster_shows_the_time_since_its_start() -> None:
    for known, shown in ((1, SHOWN_MIN), (SHOWN_MIN + 20, SHOWN_MIN + 20), (SLOTS, SLOTS), (0, SHOWN_MIN)):
        merged = Merged([steady([1.0] * known, newest_age_ms=5_000)], NOW_MS)
        assert (len(merged.times_ms), len(merged.values("gets"))) == (shown, shown)


def test_a_line_knows_its_extremes() -> None:
    failed, refused = Merged([steady([3, 1, 2], "failed", 5_000)], NOW_MS).drawn(ERRORS)
    assert (failed.now, failed.least, failed.greatest) == (2, 1, 3)
    assert (refused.now, refused.least, refused.greatest) == (None, None, None)


def test_numbers_keep_four_digits() -> None:
    assert [rounded(value) for value in (0, 0.00123456, 12.3456, 123_456.0, -0.5)] == [
        0,
        0.001235,
        12.35,
        123_500,
        -0.5,
    ]
