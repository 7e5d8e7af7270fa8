"""Writes the results of `make bench-page` to docs/reference/performance.md, its chart and the READMEs.

    python -m bench publish

It replaces the text between `<!-- results: NAME -->` and `<!-- end of results -->`. It needs a record of every part of
`make bench-page` except `features`, all from one machine. The Performance page is always written whole, since it names
its run once.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from pathlib import Path

from bench import ROOT
from bench.commands import command_parser
from bench.reporting.blocks import of_page
from bench.reporting.charts import CHART, everyday_chart
from bench.reporting.records import RESULTS, Result, load_all
from bench.suite import PAGE_PARTS

PAGES = ("docs/reference/performance.md", "README.md", "bench/README.md", "bench/features.md")
OPTIONAL_PARTS = ("features",)
MARKED = re.compile(r"(<!-- results: ([\w-]+) -->\n).*?(<!-- end of results -->)", re.DOTALL)


def publish(results: Mapping[str, Result], root: Path) -> list[str]:
    """Returns the paths that it wrote, relative to `root`."""
    parts = [part for part in PAGE_PARTS if part in results or part not in OPTIONAL_PARTS]
    if missing := _missing(parts, results):
        raise SystemExit(f"error: some parts have no results; run `make bench-page PARTS={missing}`")
    blocks = of_page(_from_one_machine(parts, results))
    (root / "bench" / CHART).write_text(everyday_chart(results["everyday"]), "utf-8")
    return [*_fill_pages(blocks, root), f"bench/{CHART}"]


def _missing(parts: Sequence[str], results: Mapping[str, Result]) -> str:
    return ",".join(part for part in parts if part not in results or not results[part].tables)


def _from_one_machine(parts: Sequence[str], results: Mapping[str, Result]) -> dict[str, Result]:
    selected = {part: results[part] for part in parts}
    if len({(result.machine["cores"], result.machine["model"]) for result in selected.values()}) > 1:
        raise SystemExit("error: the records come from different machines; run `make bench-page`")
    return selected


def _fill_pages(blocks: Mapping[str, str], root: Path) -> list[str]:
    def fill(mark: re.Match[str]) -> str:
        return f"{mark[1]}\n{blocks[mark[2]]}\n\n{mark[3]}"

    texts = {page: MARKED.sub(fill, (root / page).read_text("utf-8")) for page in PAGES}
    for path, text in texts.items():
        (root / path).write_text(text, "utf-8")
    return [*texts]


def main(words: Sequence[str]) -> None:
    parser = command_parser(__name__, __doc__)
    parser.add_argument("--results", type=Path, default=RESULTS, help="directory of the records")
    given = parser.parse_args(words)
    print("\n".join(publish(load_all(given.results), ROOT)))
