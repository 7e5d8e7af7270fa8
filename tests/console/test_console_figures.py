"""Plots of the last hour, and the same figures as text."""

from __future__ import annotations

import gzip

import pytest
from console_browser import Console
from playwright.sync_api import Response

PAGE_BYTES_MAX = 100_000


def test_plots_have_titles_lines_and_no_faults(console: Console) -> None:
    page = console.sign_in()
    page.goto("about:blank")  # a late response of the first page would have no body once that page is left
    loaded: list[Response] = []
    page.on("response", loaded.append)
    console.open("plots?of=cluster")
    for title in ("Requests", "Latency", "Errors"):
        plot = page.get_by_role("figure", name=title)
        plot.locator("canvas").wait_for()
        assert plot.get_by_role("columnheader").all_inner_texts() == ["Line", "Now", "Least", "Greatest"]
    assert page.get_by_role("rowheader", name="Puts, p99").count() == 2  # with the plot, and as text
    assert page.locator(".plots-notes").inner_text() == ""
    assert console.faults() == []
    assert sum(len(gzip.compress(one.body())) for one in loaded) < PAGE_BYTES_MAX


@pytest.mark.parametrize(("subject", "figure"), [("node-1", "Disk: Free"), ("admin", "CPU: Process of one core")])
def test_figures_are_there_without_scripts(console: Console, subject: str, figure: str) -> None:
    console.sign_in()
    context = console.page.context.browser.new_context(  # type: ignore[union-attr]
        java_script_enabled=False, storage_state=console.context.storage_state()
    )
    page = context.new_page()
    page.goto(f"{console.address}plots?of={subject}")
    assert page.get_by_role("rowheader", name=figure).is_visible()
    context.close()


def test_an_unknown_process_is_named_in_plain_text(console: Console) -> None:
    page = console.sign_in()
    console.open("plots?of=%3Cb%3Enode")
    assert "there is no storage node '<b>node'" in page.get_by_role("alert").inner_text()
    answer = page.request.get(f"{console.address}figures?of=nobody")
    assert (answer.status, answer.json()["plots"]) == (404, [])
    assert "there is no storage node 'nobody'" in answer.json()["notes"][0]
