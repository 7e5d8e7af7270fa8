"""The tables of docs/performance.md and the figures of the README come from those of bench/figures.md."""

from __future__ import annotations

import pytest

from bench.reporting.publish import PAGE, SUMMARIES
from bench.reporting.summary import MARKED, NOTHING, Figures, Grid, Look, Sentence, block, filled
from bench.reporting.summary_tables import (
    BLOCKS,
    latency,
    latency_unless_failed,
    milliseconds,
    rate,
    rounded,
    span,
    text,
)

PAGE_TEXT = """\
### Speed

**Rates**

| cell | system | ops/s (min–max) | p50 ms | p99 ms | failed % |
|---|---|---|---|---|---|
| put c=1 | flotta | 1249 (900–1300) | 0.94 | 12.50 | 0.00 |
| put c=1 | etcd | 749 (600–800) | 0.02 | 3.10 | 9.60 |

Measured on 2026-01-01, on 2 cores (m, kernel k).

### Idle

| process | MB |
|---|---|
| node-1 | 93 |
| node-2 | 102 |
| gateway | 70 |

Measured on 2026-02-02, on 2 cores (m, kernel k).
"""
FIGURES = Figures(PAGE_TEXT)
PUTS = [Look("Speed", ("put c=1", system), rate) for system in ("flotta", "etcd")]


def test_results_of_earlier_releases_still_give_figures() -> None:
    page = "### Idle\n\n| process | RSS MB |\n|---|---|\n| 100 keys before the queue | 93 |\n"
    shown = Figures(page).shown(Look("Idle", ("a scan of 100 keys before the queue",), text("memory MB")))
    assert shown == "93"


@pytest.mark.parametrize("path", SUMMARIES, ids=lambda path: path.name)
def test_the_pages_have_the_figures_of_the_benchmark(path) -> None:
    page = path.read_text()
    assert MARKED.search(page)
    assert filled(page, Figures(PAGE.read_text()), BLOCKS) == page


def test_every_block_is_used_once() -> None:
    assert sorted(name for path in SUMMARIES for _, name, _ in MARKED.findall(path.read_text())) == sorted(BLOCKS)


def test_a_table_says_when_it_was_measured_and_leaves_out_what_was_not() -> None:
    grid = Grid(("", "Flotta", "etcd"), {"put": PUTS, "get": [Look("Speed", ("get c=1", "flotta"), rate), None]})
    idle = Grid(("", "MB"), {"node": [Look("Idle", ("node-*",), span("MB"))]}, "Memory:")
    assert block(FIGURES, [grid, grid, idle]).split("\n\n") == [
        "| | Flotta | etcd |\n|---|---|---|\n| put | 1,200 | 750 |",
        "| | Flotta | etcd |\n|---|---|---|\n| put | 1,200 | 750 |",
        "Measured on 2026-01-01, on 2 cores (m).",
        "Memory:",
        "| | MB |\n|---|---|\n| node | 93–102 |",
        "Measured on 2026-02-02, on 2 cores (m).",
    ]
    assert block(FIGURES, [Grid(("", ""), {"none": [Look("Nowhere", ("x",), rate)]})]) == NOTHING


def test_dates_on_the_same_machine_are_in_one_sentence() -> None:
    assert FIGURES.measured(["Idle", "Speed", "Idle"]) == "Measured on 2026-01-01 and 2026-02-02, on 2 cores (m)."
    other = Figures(PAGE_TEXT.replace("02-02, on 2", "02-02, on 4"))
    assert other.measured(["Speed", "Idle"]).count("Measured on") == 2


def test_a_sentence_needs_all_its_figures() -> None:
    assert block(FIGURES, [Sentence("{} and {}.", PUTS)]) == "1,200 and 750.\n\nMeasured on 2026-01-01, on 2 cores (m)."
    assert block(FIGURES, [Sentence("{} and {}.", [PUTS[0], Look("Speed", ("x",), rate)])]) == NOTHING


def test_figures_are_rounded_alike() -> None:
    assert [rounded(value) for value in (7.4, 104, 164, 999, 3050, 273_469)] == [
        "7",
        "100",
        "160",
        "1,000",
        "3,100",
        "273,500",
    ]
    assert [milliseconds(value) for value in (0.04, 0.94, 9.94, 9.96, 193.6)] == ["< 0.1", "0.9", "9.9", "10", "190"]
    shown = [FIGURES.shown(Look("Speed", ("put*", system), latency)) for system in ("flotta", "etcd")]
    assert shown == ["0.9 / 13", "< 0.1 / 3.1"]
    assert FIGURES.shown(Look("Speed", ("put*", "etcd"), latency_unless_failed)) == "10 % failed"


def test_a_column_that_is_missing_is_an_error_and_no_empty_cell() -> None:
    with pytest.raises(ValueError, match="no column 'CPU'"):
        FIGURES.shown(Look("Speed", ("put c=1", "flotta"), text("CPU")))
    with pytest.raises(KeyError):
        filled("<!-- results: unknown -->\n<!-- end of results -->", FIGURES, {})
