"""The checkers of the endurance test find what they are meant to find."""

import io
import os
import re
from contextlib import ExitStack, redirect_stdout, suppress
from dataclasses import replace
from subprocess import PIPE, Popen

import pytest
from flotta import OutcomeUnknownError

from bench.harness.machine import ProcessSample, sample
from tests.campaigns.endurance.call_log import LOG, CallLog, logging_to
from tests.campaigns.endurance.count_ledger import CountLedger
from tests.campaigns.endurance.freight_workers import is_failure
from tests.campaigns.endurance.profile_rewrites import KEYS as PROFILE_KEYS
from tests.campaigns.endurance.profile_rewrites import Profile, check_profiles
from tests.campaigns.endurance.resource_log import Moment, ResourceLog
from tests.campaigns.endurance.shop_rows import (
    PLACED,
    SHIPMENT,
    TICK_LATE_MS_MAX,
    TICK_MS,
    check_complete,
    check_merged_page,
    check_order,
    check_shipments,
    check_ticks,
    key_of,
    order_of,
)
from tests.campaigns.endurance.upgraded_cluster import is_error

KEYS = [key_of(PLACED, "ann", number) for number in range(3)]
SHIPMENTS = {key_of(SHIPMENT, "ann", number): 1 for number in range(3)}
MB = 10**6


def test_lost_and_changed_orders_are_found():
    check_complete(KEYS, {"ann": 2})
    check_order(KEYS[1], order_of(PLACED, "ann", 1))
    with pytest.raises(AssertionError, match="order before"):
        check_complete(KEYS[1:], {})
    with pytest.raises(AssertionError, match="acknowledged orders are lost"):
        check_complete(KEYS[:2], {"ann": 3})
    with pytest.raises(AssertionError, match="another order"):
        check_order(KEYS[0], order_of(PLACED, "ann", 1))
    with pytest.raises(AssertionError, match="another note"):
        check_order(KEYS[1], replace(order_of(PLACED, "ann", 1), note=""))


def test_lost_repeated_and_stray_jobs_are_found():
    first, *others = SHIPMENTS
    check_shipments(KEYS, dict.fromkeys(others, 1), jobs=1)
    with pytest.raises(AssertionError, match="0 jobs are left for 1 orders"):
        check_shipments(KEYS, dict.fromkeys(others, 1), jobs=0)
    with pytest.raises(AssertionError, match="twice"):
        check_shipments(KEYS, SHIPMENTS | {first: 2}, jobs=0)
    with pytest.raises(AssertionError, match="no order"):
        check_shipments(KEYS[1:], SHIPMENTS, jobs=0)


@pytest.mark.parametrize("ticks", [{}, {0: 1, 2 * TICK_MS: 1}, {0: 1, TICK_MS: 2}])
def test_missing_and_repeated_ticks_are_found(ticks):
    check_ticks({0: 1, TICK_MS: 1}, until_ms=TICK_MS)
    with pytest.raises(AssertionError, match="tick"):
        check_ticks(ticks, until_ms=TICK_MS)


def test_schedule_that_stops_early_is_found():
    check_ticks({0: 1}, until_ms=TICK_LATE_MS_MAX)
    with pytest.raises(AssertionError, match="not ticked since"):
        check_ticks({0: 1}, until_ms=TICK_LATE_MS_MAX + 1)


def test_failure_is_logged_with_its_time_while_a_command_captures_stdout(monkeypatch, tmp_path):
    terminal = io.StringIO()
    monkeypatch.setattr("sys.__stdout__", terminal)
    with redirect_stdout(io.StringIO()), logging_to(tmp_path / "log"):
        LOG.info("FAILED transfers")
    assert re.fullmatch(r"\S+ \d\d:\d\d:\d\d,\d+ FAILED transfers\n", terminal.getvalue())


def test_failed_calls_and_wrong_results_are_recorded():
    calls = CallLog()
    with calls.attempt("puts"):
        raise OutcomeUnknownError("late")
    with calls.attempt("gets"):
        check_complete([], {"ann": 1})
    assert (calls.total(), len(calls.failures), len(calls.anomalies)) == (0, 1, 1)


def test_wrong_any_of_pages_are_found():
    page = [order_of(PLACED, "bob", 4), order_of(PLACED, "ann", 4), order_of(PLACED, "bob", 3)]
    check_merged_page(page, ["ann", "bob"], end=5, limit=3)
    for wrong in (page[:2], page[::-1], [order_of(PLACED, "eve", 4), *page[1:]]):
        with pytest.raises(AssertionError, match="newest orders"):
            check_merged_page(wrong, ["ann", "bob"], end=5, limit=3)


@pytest.mark.parametrize(
    ("row", "problem"), [(Profile(1, 3), "lacks rewrite"), (Profile(2, 2), "has lost"), (Profile(2, 4), "has more")]
)
def test_lost_rewrites_and_updates_are_found(row, problem):
    rows = dict.fromkeys(PROFILE_KEYS, Profile(generation=2, logins=3))
    logins = dict.fromkeys(PROFILE_KEYS, 3)
    check_profiles(rows, 2, logins, logins)
    with pytest.raises(AssertionError, match=problem):
        check_profiles(rows | {PROFILE_KEYS[7]: row}, 2, logins, logins)


def accepted_counts(ledger):
    """Of the rows with the value 1."""
    accepted = []
    for counted in range(5):
        with suppress(AssertionError):
            ledger.check("ones", counted, lambda _, value: value == 1)
            accepted.append(counted)
    return accepted


def test_count_is_exact_except_for_concurrent_writes():
    ledger = CountLedger()
    with ledger.writing({"a": 1, "b": 1, "c": 2}):
        assert accepted_counts(ledger) == [0, 1, 2]
    ledger.begin_count()
    assert accepted_counts(ledger) == [2]
    with ledger.writing({"a": None, "b": 1, "c": 3}):
        ledger.begin_count()
    assert accepted_counts(ledger) == [1, 2]
    ledger.begin_count()
    assert accepted_counts(ledger) == [1]


def test_failed_write_may_be_counted_at_any_later_time():
    ledger = CountLedger()
    with pytest.raises(OutcomeUnknownError), ledger.writing({"a": 1}):
        raise OutcomeUnknownError("late")
    with ledger.writing({"a": 2}):
        pass
    ledger.begin_count()
    assert accepted_counts(ledger) == [0, 1]


def test_errors_of_jobs_are_found_in_the_log_of_workers():
    line = "2026-03-02 09:00:00,412 ERROR [7] freight 64 attempt 1/100 retried after 0.1 s: "
    assert is_failure(line + "AssertionError: ['ann', 3] ran after number 1")
    assert not is_failure(line + "its process was killed by signal 9")


def problems_of(*, leaked_mb=0, leaked_files=0, leaked_threads=0, disk_factor=1, slowing=0, core_speedup=0):
    """A run of 100 minutes, in which 10 MB of data arrive each minute. The other arguments are per minute too."""
    resources = ResourceLog(["node"])
    calls = 0
    for minute in range(100):
        speed = 1 + core_speedup * minute
        calls += (1_000 - slowing * minute) * speed
        data_bytes = minute * 10 * MB
        seen = ProcessSample((200 + leaked_mb * minute) * MB, 50 + leaked_files * minute, 9 + leaked_threads * minute)
        resources.moments.append(
            Moment(minute * 60, calls, data_bytes, data_bytes * disk_factor, seen.rss_bytes, speed)
        )
        resources.add("node", minute * 60, seen, replicas=8)
    return resources.problems_during(resources.beyond(300 * MB))


@pytest.mark.parametrize(
    ("fault", "problem"),
    [
        ({"leaked_mb": 2}, "memory MB grew"),
        ({"leaked_files": 1}, "open files grew"),
        ({"leaked_threads": 1}, "threads grew"),
        ({"disk_factor": 4}, "the disk grew"),
        ({"slowing": 3}, "the rate fell"),
        ({"slowing": 3, "core_speedup": 0.01}, "the rate fell"),  # although the calls per second rise
    ],
)
def test_growth_without_data_is_found(fault, problem):
    assert problems_of() == []
    (found,) = problems_of(**fault)
    assert problem in found


def test_slower_cores_are_not_a_falling_rate():
    assert problems_of(core_speedup=-0.005) == []


def test_errors_and_crashes_are_found_in_logs():
    assert is_error('{"event": "replicas differ", "level": "error"}')
    assert is_error("Traceback (most recent call last):")
    assert not is_error('{"event": "storage node is silent", "level": "warning"}')


def count_files_of_child(descriptors):
    """A child has none of the descriptors that earlier tests left open."""
    with Popen(["cat"], stdin=PIPE, stdout=PIPE, bufsize=0, pass_fds=descriptors) as child:
        child.stdin.write(b".")
        child.stdout.read(1)  # it has started, and closed the files of its libraries
        return sample(child.pid).files


@pytest.mark.parametrize("leaked", [[], ["history/7-1.v1"], ["rocks"]], ids=str)
def test_descriptors_beyond_those_of_the_replicas_are_found(tmp_path, leaked):
    """A child process stands for a node that gains a replica each minute."""
    (tmp_path / "rocks").mkdir()
    (tmp_path / "history").mkdir()
    (tmp_path / "history/7-1.v1").touch()
    resources = ResourceLog(["node"])
    descriptors = []
    with ExitStack() as stack:
        for minute in range(40):
            for name in ("history/7-1.v1", "rocks", *leaked):
                descriptors.append(os.open(tmp_path / name, os.O_RDONLY))
                stack.callback(os.close, descriptors[-1])
            resources.moments.append(Moment(minute * 60, 0, 0, 0, 0, 1))
            resources.add("node", minute * 60, ProcessSample(0, count_files_of_child(descriptors), 1), replicas=minute)
    problems = resources.leaks_during(resources.moments)
    assert [problem.partition(" from ")[0] for problem in problems] == ["node: open files grew"] * len(leaked)
