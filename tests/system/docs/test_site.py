"""`make site` builds the manual: its links resolve, and reading and searching need no other server."""

from __future__ import annotations

import json
import re
import subprocess
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import pytest
from playwright.sync_api import expect

from tests.harness.console.console_browser import chromium

ROOT = Path(__file__).resolve().parents[3]
SITE = ROOT / "build" / "site"
LOADED = re.compile(r"""<(?:script|img|iframe|source)\b[^>]*\bsrc=["']?https?:|<link\b[^>]*\bhref=["']?https?:""")
FIRST_HITS = {
    "flotta: no gateway can be reached at db1:7000": "Commands and programs",
    "offset": "Paginate results",
    "how do I rename a field": "Rename a field",
    "testing handlers": "Test a job handler",
    "backf": "Backfill",
    "mutex": "Take a distributed lock",
    "unique tasks": "Avoid duplicate jobs",
    "task time limit": "Run background jobs with",
    "get task result": "result or progress",
    "every 5 minutes": "Run a periodic job",
    "purge queue": "Fix a queue",
    "alter table add column": "type of a field",
    "truncate table": "many keys at once",
    "order by created date": "Query by a field",
    "sorted set": "Model a hash",
    "nodejs client": "other languages",
    "server died": "Replace a failed machine",
    "increase partitions": "Reshard a table",
    "dump database": "Back up a cluster",
    "how much ram": "Prepare for production",
    "k8s install": "Deploy on Kubernetes",
    "open ports": "Open ports in a firewall",
    "setnx": "Insert only if",
    "compare and swap": "Write only if unchanged",
    "restore dropped table": "Restore a dropped table",
    "nightly backup": "Schedule daily backups",
    "log level debug": "change the log level",
    "start on boot": "Run Flotta on one machine",
    "sluggish": "requests are slow",
}


def check_search(site: str) -> None:
    """The search depends on Zensical's messages, so this notices when they change."""
    with chromium() as browser:
        page = browser.new_page()
        page.goto(f"{site}/docs/how-to/modelling/unique-values.html")
        page.locator(".md-search__button").click()
        for query, title in FIRST_HITS.items():
            page.get_by_role("combobox").fill(query)
            expect(page.get_by_role("option").first).to_contain_text(title)


@pytest.mark.system
def test_the_site_is_built_and_needs_no_other_server() -> None:
    done = subprocess.run(["make", "-s", "site"], cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr  # a link that leads nowhere is an error
    pages = sorted(SITE.rglob("*.html"))
    assert len(pages) > 50
    assert [page.name for page in pages if LOADED.search(page.read_text("utf-8"))] == []
    styles = [style for style in SITE.rglob("*.css") if re.search(r"url\([\"']?https?:", style.read_text("utf-8"))]
    assert styles == []
    searched = " ".join(page["text"].lower() for page in json.loads((SITE / "search.json").read_text("utf-8"))["items"])
    assert [word for word in ("ttl", "kubernetes", "licence") if not re.search(rf"\b{word}\b", searched)] == []
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=SITE)) as server:
        Thread(target=server.serve_forever).start()
        try:
            check_search(f"http://127.0.0.1:{server.server_port}")
        finally:
            server.shutdown()
