"""A soak's rules: which values a read may find, which minutes are compared, and which goals are missed."""

import math
from dataclasses import replace

import pytest

from bench.harness.stats import Spread
from bench.reporting.records import once
from bench.soak.ledger import Ledger
from bench.soak.minutes import GETS, HEADER, IDS, QUEUE, RATE, SOAK_GOALS, Minute, facts, line, missed, restart_in

KEY = b"item/1"
MINUTE = Minute(1, 1000.0, 2.0, 9.0, 1.5, 4.0, 800.0, 1000.0, 300.0, 80.0, 90.0, 0.1, 0.0, 0.2)


@pytest.mark.parametrize(
    ("found", "objection"),
    [(b"new", ""), (b"old", "not the last acknowledged"), (b"other", "not the last acknowledged"), (None, "is lost")],
)
def test_only_the_value_acknowledged_last_may_be_found(found: bytes | None, objection: str) -> None:
    ledger = Ledger()
    ledger.acknowledged(KEY, b"old", 10, 11)
    ledger.acknowledged(KEY, b"new", 12, 13)
    text = ledger.objection(KEY, found, 20, 21)
    assert objection in text and bool(objection) == bool(text)


def test_a_deleted_key_must_not_be_found() -> None:
    ledger = Ledger()
    ledger.acknowledged(KEY, b"old", 10, 11)
    ledger.acknowledged(KEY, None, 12, 13)
    assert ledger.objection(KEY, None, 20, 21) == ""
    assert ledger.objection(KEY, b"old", 20, 21)


def test_a_write_with_an_unknown_outcome_may_be_found_or_not() -> None:
    ledger = Ledger()
    ledger.acknowledged(KEY, b"old", 10, 11)
    ledger.unknown(KEY, b"unknown")
    assert [ledger.objection(KEY, found, 20, 21) for found in (b"old", b"unknown")] == ["", ""]
    assert ledger.objection(KEY, None, 20, 21)


@pytest.mark.parametrize(
    ("found", "asked", "allowed"),
    [(b"v", 20, True), (None, 20, False), (None, 30.5, True), (b"v", 30.5, True), (b"v", 40, False), (None, 40, True)],
)
def test_value_exists_exactly_until_its_ttl_expires(found: bytes | None, asked: float, allowed: bool) -> None:
    ledger = Ledger(ttl_s=20)
    ledger.acknowledged(KEY, b"v", 10, 10.5)
    assert (ledger.objection(KEY, found, asked, asked) == "") is allowed


@pytest.mark.parametrize(("minutes", "restarts"), [(7, []), (10, [5]), (16, [5]), (18, [5, 15]), (40, [5, 15, 25, 35])])
def test_no_restart_disturbs_a_compared_minute(minutes: int, restarts: list[int]) -> None:
    assert [number for number in range(1, minutes + 1) if restart_in(number, minutes)] == restarts
    assert not {1, 2, 8, 9, 29, 30, minutes - 1, minutes} & set(restarts)


def test_late_minutes_are_compared_with_early_ones() -> None:
    minutes = [replace(MINUTE, number=n, keys_per_s=1000.0 - n, get_p50=float(n)) for n in range(1, 41)]
    facts_found = facts(minutes, 2.0, 3.0)
    assert facts_found == {RATE: once(970 / 998), GETS: once(15), IDS: once(0.8), QUEUE: once(1.5)}
    assert facts(minutes[:12], 2.0, 3.0)[GETS] == once(5.5)
    minutes[29] = replace(MINUTE, number=30, keys_per_s=1.0)
    assert facts(minutes, 2.0, 3.0)[RATE] == once(969 / 998), "one bad minute says nothing"
    assert facts(minutes[:8], 2.0, 3.0) == {}


def test_rates_are_corrected_for_slower_cores() -> None:
    minutes = [replace(MINUTE, number=n) for n in range(1, 41)]
    minutes[20:] = [replace(minute, keys_per_s=500.0, get_p50=4.0, core_speed=0.5) for minute in minutes[20:]]
    facts_found = facts(minutes, 2.0, 2.0)
    assert (facts_found[RATE], facts_found[GETS]) == (once(1.0), once(1.0))


def test_a_cluster_without_answers_meets_no_goal() -> None:
    silent = replace(MINUTE, keys_per_s=0.0, get_p50=math.nan, with_ids=0.0, without_ids=0.0)
    assert len(missed(facts([silent] * 10, math.nan, math.nan))) == 4


def test_every_fact_has_a_goal_and_missed_ones_are_named() -> None:
    assert {RATE, GETS, IDS, QUEUE} == {goal.fact for goal in SOAK_GOALS}
    good: dict[str, Spread] = {RATE: once(0.85), GETS: once(1.3), IDS: once(0.6), QUEUE: once(1.5)}
    assert missed(good) == []
    (complaint,) = missed({**good, RATE: once(0.02)})
    assert "0.02, and the goal is 0.85" in complaint


def test_a_minute_names_restarts_and_a_load_generator_at_its_limit() -> None:
    assert MINUTE.remarks == ""
    busy = replace(MINUTE, restarted="node-3", busiest=0.95, unknown=2)
    assert busy.remarks == "node-3 restarted, 2 writes of unknown outcome, THE LOAD GENERATOR IS THE LIMIT"
    assert len(line(HEADER).removesuffix("  remarks")) == len(line(MINUTE.cells()))
