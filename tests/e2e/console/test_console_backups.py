"""Backups in the console: taking one, and restoring a table alongside the live one."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from tests.harness.cluster.dev_process import Dev
from tests.harness.console.console_browser import Console
from tests.harness.waiting import wait_until

KEY_BY_HEADER = "X-Admin-Api-Key"


@pytest.fixture(scope="module")
def web(cluster: Dev) -> Iterator[httpx.Client]:
    """A client with the admin key that is also signed in to the console."""
    address = cluster.endpoints()["admin"]
    key = (Path(cluster.data) / "admin-api-key").read_text().strip()
    headers = {KEY_BY_HEADER: key, "sec-fetch-site": "same-origin"}
    with httpx.Client(base_url=address, headers=headers, timeout=60) as client:
        assert client.post("/console/sign-in", data={"secret": key}).status_code == 303
        yield client


@pytest.fixture(scope="module")
def orders(web: httpx.Client, cluster: Dev) -> Iterator[str]:
    """A table with three keys."""
    name = "backups-orders"
    assert web.post("/admin/tables", json={"name": name, "num_shards": 2}).status_code == 201
    rows = b"".join(b'{"key": "order:%d", "value": "paid"}\n' % n for n in range(3))
    loaded = cluster.cli("load", "-", "--table", name, stdin=rows)
    assert loaded.returncode == 0, loaded.stderr
    yield name
    for one in (name, f"{name}-restored"):
        web.delete(f"/admin/tables/{one}")


@pytest.mark.system
def test_a_table_is_saved_and_restored_under_another_name(console: Console, cluster: Dev, orders: str) -> None:
    page = console.sign_in("backups")
    page.get_by_role("link", name="Back up now").click()
    assert console.faults() == []
    page.get_by_label("Backup name").fill("browser/orders")
    page.get_by_label("Tables (one per line)").fill(orders)
    page.get_by_role("button", name="Review").click()
    assert f"This backs up all keys in 1 table: {orders}." in page.get_by_role("main").inner_text()
    page.get_by_role("button", name="Back up now").click()
    page.get_by_text("Backup browser/orders started").wait_for()

    page.get_by_role("link", name="browser/orders", exact=True).click()  # the page shows it once it is complete
    assert console.faults() == []
    page.get_by_role("link", name=f"Restore {orders}").click()
    assert page.get_by_label("New table name").input_value() == f"{orders}-restored"
    page.get_by_label("New table name").fill(orders)
    page.get_by_role("button", name="Review").click()
    assert "restore it under another name" in page.get_by_role("alert").inner_text()
    page.get_by_label("New table name").fill(f"{orders}-restored")
    page.get_by_label("Table", exact=True).fill(f"{orders} ")
    page.get_by_role("button", name="Review").click()
    preview = page.get_by_role("main").inner_text()
    assert f"3 keys are copied from {orders} in browser/orders." in preview
    assert "2 shards with 1 replica each: 2 replicas on 1 node." in preview
    assert console.faults() == []
    page.get_by_role("button", name="Restore").click()
    page.get_by_text(f"{orders} is being restored as {orders}-restored").wait_for()
    page.get_by_text("3 keys of 2 shards into 2").wait_for()
    found = cluster.cli("get", "order:1", "--table", f"{orders}-restored")
    assert found.stdout.strip() == b"paid", found.stderr


def test_backup_list_reports_status_and_validates_its_query(web: httpx.Client, orders: str) -> None:
    found = web.get("/admin/backups").json()
    assert (found["problem"], found["directory"].endswith("/backups")) == (None, True)
    assert found["state"] in ("warn", "bad") and found["message"] and found["advice"]
    for query, message in (
        ("limit=0", "limit: input should be greater than or equal to 1"),
        ("limit=many", "limit: input should be a valid integer"),
        ("after=gone", "after: backup 'gone' no longer exists"),
        (f"q={'q' * 1025}", "q: string should have at most 1024 characters"),
    ):
        answer = web.get(f"/admin/backups?{query}")
        assert (answer.status_code, message in answer.json()["message"]) == (400, True), answer.text


def test_bad_input_is_reported_and_changes_nothing(web: httpx.Client, orders: str) -> None:
    before = web.get("/admin/ops").json()
    for order, fields, message in (
        ("back-up-now", {"name": " "}, "Give the backup a name"),
        ("back-up-now", {"name": "../out"}, "must be inside"),
        ("back-up-now", {"name": "n" * 300}, "has a name of 300 bytes; the limit is 255"),
        ("back-up-now", {"name": "new/" + "é" * 128}, "has a name of 256 bytes; the limit is 255"),
        ("back-up-now", {"name": "s3://bucket/folder"}, "supported only for archives"),
        ("back-up-now", {"name": "n", "tables": "none"}, "there is no table &#39;none&#39;"),
        ("back-up-now", {"name": "n", "keep": "-1"}, "is not one of 7, 30, 90, 365 days"),
        ("restore-table", {"from": "gone", "table": "t"}, "Backup &#39;gone&#39; not found"),
        ("restore-table", {"from": "<b>", "table": "t"}, "Backup &#39;&lt;b&gt;&#39; not found"),
        ("continue-restore", {"from": "gone"}, "There is no unfinished restore from"),
        ("abandon-restore", {"from": "gone", "typed": "gone"}, "no unfinished restore from"),
        ("abandon-restore", {"from": "gone", "typed": "other"}, "There is no unfinished restore from"),
    ):
        answer = web.post(f"/console/{order}", data=fields)
        assert answer.status_code in (400, 404) and message in answer.text, (order, fields, answer.text)
        if "typed" not in fields:
            assert web.get(f"/console/{order}", params=fields).status_code in (400, 404), (order, fields)
    assert web.get("/admin/ops").json() == before


def test_invalid_restore_input_redisplays_the_form(web: httpx.Client, orders: str) -> None:
    order = {"directory": "for-forms", "tables": [orders]}
    number = web.post("/admin/backups", json=order).json()["operation"]["id"]
    wait_until(lambda: web.get(f"/admin/ops/{number}").json()["status"] != "RUNNING", timeout_s=120, max_pause_s=0.1)
    good = {"from": "for-forms", "table": orders, "as": "forms"}
    for wrong, message in (
        ({"table": ""}, "Enter the name of the table to restore"),
        ({"table": "none"}, "the backup has no table"),
        ({"as": orders}, "already exists"),
        ({"as": "a/b/c\n"}, "names: a name"),
        ({"until": "yesterday"}, "is not a time such as"),
        ({"until": "2026-12-24"}, "is a single backup, not an archive"),
        ({"shards": "0"}, "num_shards: &#39;0&#39; is not a whole number from 1 to 9999"),
        ({"shards": "9" * 5000}, "is not a whole number from 1 to 9999"),
        ({"replicas": "²"}, "replication_factor: &#39;²&#39; is not a whole number from 1 to 9999"),
    ):
        for answer in (
            web.get("/console/restore-table", params=good | wrong),
            web.post("/console/restore-table", data=good | wrong),
        ):
            assert answer.status_code == 400 and message in answer.text, (wrong, answer.text)
            assert 'value="for-forms"' in answer.text
    assert "3 keys are copied" in web.get("/console/restore-table", params=good).text


def test_unreadable_test_result_is_shown_with_its_reason(web: httpx.Client, cluster: Dev, orders: str) -> None:
    number = web.post("/admin/backups", json={"directory": "tested", "tables": [orders]}).json()["operation"]["id"]
    wait_until(lambda: web.get(f"/admin/ops/{number}").json()["status"] != "RUNNING", timeout_s=120, max_pause_s=0.1)
    (Path(cluster.data) / "backups/tested.tried").write_text("{")
    reason = "tested.tried is corrupt"
    wait_until(lambda: reason in web.get("/console/backup?name=tested").text, timeout_s=120, max_pause_s=0.1)
    assert reason in web.get("/console/backups").text.partition("<tbody>")[2]
