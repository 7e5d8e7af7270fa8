"""All pages on the screen of a phone."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import ExitStack

import pytest
from flotta import Client, IndexField
from playwright.sync_api import Browser

from tests.harness.cluster.dev_process import Dev
from tests.harness.console.console_browser import Console
from tests.harness.waiting import wait_until

pytestmark = pytest.mark.system
PAGES = {
    "Cluster": ".",
    "Nodes": "nodes",
    "node-1": "node?id=node-1",
    "Tables": "tables",
    "default": "table?name=default",
    "Keys": "keys?table=default",
    "Queues": "queues",
    "Activity": "activity",
    "Backups": "backups",
    "Access": "access",
}
COLORFUL = ("Cluster", "node-1", "Backups")
PHONE = {"width": 390, "height": 800}


@pytest.fixture
def phone(browser: Browser, cluster: Dev) -> Iterator[Console]:
    found = Console(browser, cluster, viewport=PHONE, has_touch=True)
    yield found
    found.check()


def test_pages_fit_on_a_phone_and_are_accessible(phone: Console, cluster: Dev) -> None:
    done: subprocess.CompletedProcess[bytes] = cluster.cli("put", "screens/" + "long-" * 30, "value " * 40)
    assert done.returncode == 0, done.stderr
    phone.sign_in()
    for title, address in PAGES.items():
        page = phone.open(address)
        page.get_by_role("heading", level=1).wait_for()
        assert title in page.title()
        wide = page.evaluate("document.documentElement.scrollWidth")
        assert wide <= PHONE["width"], f"{address} is {wide} px wide"
        assert phone.faults(colors=title in COLORFUL) == [], address


def test_long_names_fit_on_a_phone(phone: Console, cluster: Dev) -> None:
    name = "W" * 50
    addresses = [
        *(f"{page}?name={name}" for page in ("table", "table-options", "table-shards", "drop-table")),
        *(f"{page}?name={name}" for page in ("credential", "rotate-token", "drop-credential")),
        *(f"{page}?table={name}&key={name}" for page in ("keys", "key", "edit-key", "delete-key", "indexes")),
        *(f"{page}?table={name}&name={name}" for page in ("indexes", "purge-jobs", "queues")),
    ]
    with Client(cluster.endpoints()["gateway"], timeout_ms=60_000) as client, ExitStack() as cleanup:
        client.create_table(name, tags=True)
        cleanup.callback(client.drop_table, name)
        client.table(name, dict).put(name, {name: name})
        client.table(name, dict).create_index(name, [IndexField(name, str)], strict=False)
        client.queue(name, table=name).put(b"job")
        assert cluster.cli("credential", "create", name).returncode == 0
        cleanup.callback(cluster.cli, "credential", "drop", name)
        phone.sign_in()
        wait_until(lambda: phone.context.request.get(phone.address + addresses[0]).ok)
        for address in ("tables", "access", "activity", *addresses):
            page = phone.open(address)
            assert "Request failed" not in page.title(), address
            wide = page.evaluate("document.documentElement.scrollWidth")
            assert wide <= PHONE["width"], f"{address} is {wide} px wide"
        counts = page.get_by_role("region", name="Job counts")
        assert counts.evaluate("counts => counts.scrollWidth <= counts.clientWidth")
