"""A soak's rules: which values a read may find, what is compared, and which goals are missed."""

import math
from dataclasses import replace

import pytest

from bench.harness.stats import Spread
from bench.reporting.records import once
from bench.soak.ledger import Ledger
from bench.soak.minutes import GETS, HEADER, IDS, QUEUE, RATE, SOAK_GOALS, Minute, Turn, facts, line, missed, restart_in

KEY = b"item/1"
MINUTE = Minute(1, 1000.0, 2.0, 9.0, 1.5, 4.0, 800.0, 1000.0, 300.0, 80.0, 90.0, 0.1, 0.0, 0.2)
TURN = Turn(1000.0, 2.0, 1.0)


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
    assert not {7, 8, 9, minutes - 1, minutes} & set(restarts)


def test_aged_cluster_is_compared_with_the_young_one() -> None:
    aged = [Turn(900.0, 3.0, 2.0)] * 3
    assert facts([MINUTE] * 9, aged, [TURN] * 3) == {RATE: once(0.9), GETS: once(1.5), IDS: once(0.8), QUEUE: once(2.0)}
    aged[1] = Turn(1.0, 3.0, 2.0)
    assert facts([MINUTE] * 9, aged, [TURN] * 3)[RATE] == once(0.9), "one bad turn says nothing"
    assert facts([MINUTE] * 8, aged, [TURN] * 3) == {}


def test_machine_that_slows_down_misses_no_goal() -> None:
    turns = [TURN, Turn(500.0, 4.0, 2.0), Turn(250.0, 8.0, 4.0)]
    minutes = [replace(MINUTE, keys_per_s=1000.0 / number) for number in range(1, 41)]
    assert missed(facts(minutes, turns, turns)) == []


def test_a_cluster_without_answers_meets_no_goal() -> None:
    silent = replace(MINUTE, keys_per_s=0.0, get_p50=math.nan, with_ids=0.0, without_ids=0.0)
    assert len(missed(facts([silent] * 10, [Turn(0.0, math.nan, math.nan)], [TURN]))) == 4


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
