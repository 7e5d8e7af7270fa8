"""Plots of the last hour, and the same statistics as text."""

from __future__ import annotations

import gzip
import re

import httpx
import pytest
from playwright.sync_api import Response

from tests.harness.console.console_browser import Console, alert_of

PAGE_BYTES_MAX = 100_000


@pytest.mark.system
def test_plots_render_titles_and_lines_without_errors(console: Console) -> None:
    page = console.page
    loaded: list[Response] = []
    page.on("response", loaded.append)
    console.sign_in("plots?of=cluster")
    for title in ("Requests", "Latency", "Errors", "Transactions and", "Transaction and job latency", "Query latency"):
        plot = page.get_by_role("figure", name=re.compile(f"^{title}"))
        plot.locator("canvas").wait_for()
        assert plot.get_by_role("columnheader").all_inner_texts() == ["Series", "Current", "Min", "Max"]
    assert page.get_by_role("rowheader", name="Put p99").count() == 2  # with the plot, and as text
    assert page.locator(".plots-notes").inner_text() == ""
    assert console.faults(colors=True) == []
    assert sum(len(gzip.compress(one.body())) for one in loaded) < PAGE_BYTES_MAX


@pytest.mark.parametrize(("subject", "figure"), [("node-1", "Disk: Free"), ("admin", "Memory: Process")])
def test_statistics_are_shown_without_scripts(signed_in: httpx.Client, subject: str, figure: str) -> None:
    page = signed_in.get("plots", params={"of": subject}).text
    assert figure in re.findall(r'<th scope="row">(.*?)</th>', page), page


def test_unknown_process_is_reported_in_plain_text(signed_in: httpx.Client) -> None:
    assert "there is no storage node '<b>node'" in alert_of(signed_in.get("plots?of=%3Cb%3Enode").text)
    answer = signed_in.get("figures?of=nobody")
    assert (answer.status_code, answer.json()["plots"]) == (404, [])
    assert "there is no storage node 'nobody'" in answer.json()["notes"][0]
