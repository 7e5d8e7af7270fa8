"""The benchmark's charts, the parsers of its profiles, and the growth in a soak."""

import xml.etree.ElementTree as ElementTree

import pytest

from bench.harness.stats import Measure, Spread
from bench.reporting.charts import saturation_chart
from bench.reporting.records import Result, once
from bench.reporting.svg import Bars, Lines, chart, nice_ceiling
from bench.request_path.links import Clock
from bench.request_path.profiles import parse_perf, parse_stacks
from bench.soak.growth import Growth, growth_table, growths

SVG = "{http://www.w3.org/2000/svg}"


def texts(svg: str) -> list[str]:
    return [element.text or "" for element in ElementTree.fromstring(svg).iter(f"{SVG}text")]


def bars_of(svg: str, colour: str) -> list[float]:
    """Heights of the bars, without the square in the legend."""
    bars = [shape for shape in ElementTree.fromstring(svg).iter(f"{SVG}rect") if shape.get("fill") == colour]
    return [float(growth.get("height", "0")) for growth in bars[1:]]


def measure(system: str, cell: str, rate: float, number: int = 0) -> Measure:
    return Measure(system, cell, number, 1000, 0, rate, 1.0, 2.0, 3.0, {"a": 10.0}, 5.0, 0.0, 0.0)


@pytest.mark.parametrize(
    ("value", "top"), [(0, 1), (1, 1), (1.1, 2), (23, 25), (26, 50), (99_000, 100_000), (0.3, 0.5)]
)
def test_an_axis_ends_at_a_round_number(value: float, top: float):
    assert nice_ceiling(value) == pytest.approx(top)


def test_bars_scale_with_values_and_skip_missing_ones():
    panel = Bars("ops", ["a", "b"], {"one": [Spread(50, 40, 100), None], "two": [Spread(25, 25, 25), once(100)]})
    svg = chart("Title <x>", "note", [panel])
    flotta_bars, etcd_bars = bars_of(svg, "#2f6f9f"), bars_of(svg, "#d9822b")
    assert (len(flotta_bars), len(etcd_bars)) == (1, 2)
    assert etcd_bars[1] / flotta_bars[0] == pytest.approx(2.0)
    assert flotta_bars[0] / etcd_bars[0] == pytest.approx(2.0)
    assert {"Title <x>", "note", "ops", "a", "b", "one", "two"} <= set(texts(svg))


def test_lines_use_a_logarithmic_axis():
    svg = chart("t", "n", [Lines("p99", "ops/s", {"one": [(0, 1.0), (50, 10.0), (100, 100.0)]})])
    line = next(ElementTree.fromstring(svg).iter(f"{SVG}polyline"))
    heights = [float(point.split(",")[1]) for point in line.get("points", "").split()]
    assert heights[0] - heights[1] == pytest.approx(heights[1] - heights[2])


def test_charts_use_the_measured_results():
    measures = [measure(s, c, r) for s, r in (("flotta", 10.0), ("etcd", 20.0)) for c in ("put c=1 conn=1", "put 40/s")]
    result = Result("core", [], {}, measures, when="2026-11-21T00:00:00", machine={"cores": 2})
    assert saturation_chart(result).count("<circle") == 2


def test_perf_reports_become_rows():
    text = "    22.70%|[kernel.kallsyms]|[k] finish_task_switch\n     1.04%|libc.so.6|[.] _int_free\n\n# x\n"
    rows = [["22.7 %", "[kernel.kallsyms]", "finish_task_switch"], ["1.0 %", "libc.so.6", "_int_free"]]
    assert parse_perf(text, 10) == rows
    assert parse_perf(text, 1) == rows[:1]


def test_stacks_are_ranked_by_own_time_and_recursion_counts_once():
    text = "process 1:x;run (/a/b/c.py:1);work (/a/b/d.py:2) 30\nrun (/a/b/c.py:9);run (/a/b/c.py:7) 10\n"
    rows = [["75.0%", "75.0%", "work (b/d.py)"], ["25.0%", "100.0%", "run (b/c.py)"]]
    assert parse_stacks(text, 10) == rows


def test_growth_is_judged_after_the_warm_up():
    ramp_then_flat = [(float(n), min(n, 25) * 10.0) for n in range(100)]
    steady_climb = [(float(n), 100.0 + n) for n in range(100)]
    by_series = growths({("node-1", "memory MB"): ramp_then_flat, ("gateway", "memory MB"): steady_climb})
    by_process = {growth.process: growth for growth in by_series}
    assert not by_process["node-1"].too_much
    assert by_process["gateway"].too_much
    assert by_process["gateway"].per_hour == pytest.approx(3600.0)
    assert [row[-1] for row in growth_table(by_series, "t", "n").rows] == ["GROWS", "flat"]


@pytest.mark.parametrize(
    ("figure", "first", "last", "too_much"),
    [
        ("memory MB", 50.0, 66.0, False),
        ("memory MB", 50.0, 66.1, True),
        ("memory MB", 1000.0, 1100.0, False),
        ("open files", 40.0, 51.0, True),
        ("threads", 8.0, 10.0, False),
        ("asyncio tasks", 25.0, 46.0, True),
    ],
)
def test_soak_growth_limits_apply(figure: str, first: float, last: float, too_much: bool):
    assert Growth("p", figure, first, last, 0.0).too_much is too_much


@pytest.mark.parametrize("last", ["answer", "next frame"])
def test_link_run_may_end_between_a_reply_and_the_next_frame(last: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The benchmark must end then too, though no further answer will come."""
    now = 100.0
    monkeypatch.setattr("bench.request_path.links.time.perf_counter", lambda: now)
    clock = Clock(1, 2.0)
    assert clock.sends() and not clock.done.is_set()
    if last == "answer":
        now = 103.0
    clock.answered()
    now = 103.0
    assert clock.done.is_set() == (last == "answer")
    assert not clock.sends() and clock.done.is_set()


def test_link_run_waits_for_a_frame_in_flight(monkeypatch: pytest.MonkeyPatch) -> None:
    now = 100.0
    monkeypatch.setattr("bench.request_path.links.time.perf_counter", lambda: now)
    clock = Clock(2, 2.0)
    assert clock.sends() and clock.sends()
    now = 103.0
    clock.answered()
    assert not clock.sends() and not clock.done.is_set()
    clock.answered()
    assert clock.done.is_set() and len(clock.trips_us) == 2
