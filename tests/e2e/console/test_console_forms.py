"""Back, reload and double clicks lose, repeat and overwrite nothing, and no input is ignored."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from flotta import Client, Table
from playwright.sync_api import Browser, Page, Route, expect

from tests.harness.cluster.dev_process import Dev
from tests.harness.console.console_browser import Console

pytestmark = pytest.mark.system
HOUR_MS = 3_600_000


@pytest.fixture(scope="module")
def table(cluster: Dev) -> Iterator[Table]:
    with Client(cluster.endpoints()["gateway"], timeout_ms=60_000) as client:
        client.create_table("forms")
        yield client.table("forms")
        client.drop_table("forms")


@pytest.fixture
def without_scripts(browser: Browser, cluster: Dev) -> Iterator[Console]:
    session = Console(browser, cluster, java_script_enabled=False)
    yield session
    session.check()


def press(page: Page, button: str) -> None:
    """Submit a form, and wait for the next page."""
    with page.expect_navigation():
        page.get_by_role("button", name=button, exact=True).click()


def edit_while_another_saves(console: Console, table: Table, key: str) -> Page:
    """Type a value, follow a link, and press Back once the key has changed."""
    table.put(key, "first")
    page = console.sign_in(f"edit-key?table=forms&key={key}")
    page.get_by_role("textbox", name="Value").fill("mine")
    page.get_by_role("link", name="Tables").click()
    page.get_by_role("heading", name="Tables").wait_for()
    table.put(key, "theirs")
    page.go_back()
    return page


def test_back_and_reload_keep_the_input_and_the_conflict_check(console: Console, table: Table) -> None:
    page = edit_while_another_saves(console, table, "back")
    expect(page.get_by_role("textbox", name="Value")).to_have_value("mine")
    page.reload()
    expect(page.get_by_role("textbox", name="Value")).to_have_value("mine")
    press(page, "Save")
    expect(page.get_by_role("alert")).to_contain_text("changed while you were editing it")
    assert table.get("back").value == b"theirs"
    console.open("keys")
    expect(console.open("edit-key?table=forms&key=back").get_by_role("textbox", name="Value")).to_have_value("theirs")


def test_back_without_scripts_shows_the_stored_value(without_scripts: Console, table: Table) -> None:
    page = edit_while_another_saves(without_scripts, table, "plain")
    expect(page.get_by_role("textbox", name="Value")).to_have_value("theirs")


def test_typed_ttl_is_used_or_refused(console: Console, without_scripts: Console, table: Table) -> None:
    table.put("ttl", "value")
    page = without_scripts.sign_in("edit-key?table=forms&key=ttl")
    page.get_by_label("Number").fill("2")
    press(page, "Save")
    expect(page.get_by_role("alert")).to_contain_text("you entered '2'")
    page = console.sign_in("edit-key?table=forms&key=ttl")
    page.get_by_label("Number").fill("2")
    page.get_by_label("Number").press("Enter")
    expect(page.get_by_role("status")).to_contain_text("ttl was saved")
    row = table.get("ttl")
    assert row.expire_time_ms - row.update_time_ms == 2 * HOUR_MS


def test_overwrite_keeps_a_ttl_that_was_set_meanwhile(console: Console, table: Table) -> None:
    table.put("expiring", "first")
    page = console.sign_in("edit-key?table=forms&key=expiring")
    page.get_by_role("textbox", name="Value").fill("mine")
    table.put("expiring", "theirs", ttl_ms=HOUR_MS)
    theirs = table.get("expiring")
    press(page, "Save")
    expect(page.get_by_role("region", name="Stored value")).to_contain_text("expires at")
    press(page, "Overwrite")
    mine = table.get("expiring")
    assert (mine.value, mine.expire_time_ms) == (b"mine", theirs.expire_time_ms)


def test_input_survives_changes_of_its_format(console: Console, table: Table) -> None:
    page = console.sign_in("edit-key?table=forms")
    value = page.get_by_role("textbox", name="Value")
    value.fill("hi")
    press(page, "Hex")
    expect(value).to_have_value("68 69")
    page.get_by_role("textbox", name="Key").fill("formats")
    value.fill("68 69 21")
    press(page, "Text")
    expect(value).to_have_value("hi!")
    press(page, "File")
    expect(value).to_have_value("hi!")
    assert console.faults() == []
    assert table.get("formats") is None
    press(page, "Save")
    assert table.get("formats").value == b"hi!"


def test_second_click_on_a_slow_link_gets_the_first_result(without_scripts: Console, cluster: Dev) -> None:
    def drop_response(route: Route) -> None:
        """A second click makes the browser abandon the first request, which the server has handled."""
        assert route.fetch(max_redirects=0).status == 303
        route.abort("aborted")

    page = without_scripts.sign_in("create-credential")
    page.get_by_label("Name").fill("forms-slow")
    page.route("**/create-credential?*", drop_response, times=1)
    with page.expect_event("requestfailed"):
        page.get_by_role("button", name="Create").click()
    try:
        press(page, "Create")
        assert page.get_by_label("Token", exact=True).input_value().startswith("flotta_")
    finally:
        cluster.cli("credential", "drop", "forms-slow")


def test_double_click_reload_and_back_rotate_a_token_once(console: Console, cluster: Dev) -> None:
    assert cluster.cli("credential", "create", "forms-rotated").returncode == 0
    try:
        page = console.sign_in("rotate-token?name=forms-rotated")
        page.evaluate("() => { const button = document.querySelector('main button'); button.click(); button.click() }")
        shown = page.get_by_label("Token", exact=True)
        token = shown.input_value()
        page.reload()
        expect(shown).to_have_value(token)
        page.get_by_role("link", name="Set permissions").click()
        expect(page.get_by_role("region", name="Changes").get_by_text("new token")).to_have_count(1)
        page.go_back()
        expect(shown).to_have_value(token)
        token_page = page.url.removeprefix(console.address)
        expect(console.sign_in(token_page).get_by_role("alert")).to_contain_text("no longer shown")  # a new session
    finally:
        cluster.cli("credential", "drop", "forms-rotated")
