"""The benchmark's charts and the growth in a soak."""

import xml.etree.ElementTree as ElementTree

import pytest

from bench.harness.stats import Spread
from bench.reporting.records import once
from bench.reporting.svg import Bars, chart, nice_ceiling
from bench.soak.growth import Growth, growth_table, growths

SVG = "{http://www.w3.org/2000/svg}"


def texts(svg: str) -> list[str]:
    return [element.text or "" for element in ElementTree.fromstring(svg).iter(f"{SVG}text")]


def bars_of(svg: str, colour: str) -> list[float]:
    """Heights of the bars, without the square in the legend."""
    bars = [shape for shape in ElementTree.fromstring(svg).iter(f"{SVG}rect") if shape.get("fill") == colour]
    return [float(growth.get("height", "0")) for growth in bars[1:]]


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
