"""Credentials in the console: creating one, signing in with its token, and dropping it."""

from __future__ import annotations

import httpx
import pytest
from playwright.sync_api import Browser, Page

from tests.harness.console.console_browser import Console

FOCUSED = """() => {
  const at = document.activeElement;
  return at.getAttribute("aria-label") || at.labels?.[0]?.innerText || at.innerText;
}"""


def press_to(page: Page, name: str) -> None:
    """Press Tab until the link, button or field with this name has the focus."""
    for _ in range(80):
        if str(page.evaluate(FOCUSED)).strip().startswith(name):
            return
        page.keyboard.press("Tab")
    raise AssertionError(f"Tab does not reach {name}")


def follow(page: Page, name: str, heading: str) -> None:
    """Press the link or button with this name, and wait for the page with this heading."""
    press_to(page, name)
    page.keyboard.press("Enter")
    page.get_by_role("heading", name=heading, exact=True).wait_for()


@pytest.mark.system
def test_credential_sees_only_permitted_pages_until_dropped(console: Console, browser: Browser) -> None:
    """All of it with the keyboard alone."""
    page = console.sign_in()
    follow(page, "Access", "Credentials")
    follow(page, "Create credential", "Create credential")
    press_to(page, "Name")
    page.keyboard.type("browser-viewer")
    follow(page, "Create", "Token for browser-viewer")
    token = page.get_by_label("Token", exact=True).input_value()
    assert token.startswith("flotta_") and console.faults() == []
    press_to(page, "Copy")
    page.keyboard.press("Enter")
    page.get_by_role("button", name="Copied").wait_for()
    follow(page, "Set permissions", "browser-viewer")
    assert console.faults() == []
    press_to(page, "Scope")
    page.keyboard.type("the cluster")
    follow(page, "Review", "Allow browser-viewer to view the cluster")
    assert "The permission changes from none to read." in page.get_by_role("main").inner_text()
    follow(page, "Set permission", "browser-viewer")
    assert page.get_by_role("status").inner_text() == "browser-viewer may read the cluster."

    other = Console(browser, console.run)
    seen = other.open("access")
    seen.get_by_label("Admin key").fill(token)
    seen.get_by_role("button", name="Sign in").click()
    seen.get_by_role("navigation").wait_for()
    while not seen.get_by_role("link", name="browser-viewer").is_visible():  # the service hears of it within a second
        other.open("access")
    assert not seen.get_by_role("link", name="Create credential").is_visible()
    other.open("create-credential")
    assert "lacks admin permission on the cluster" in seen.get_by_role("alert").inner_text()

    follow(page, "Drop this credential", "Drop browser-viewer")
    press_to(page, "Type browser-viewer to confirm")
    page.keyboard.type("browser")
    page.keyboard.press("Enter")
    assert "Nothing was changed" in page.get_by_role("alert").inner_text()
    press_to(page, "Type browser-viewer to confirm")
    page.keyboard.type("browser-viewer")
    follow(page, "Drop credential", "Credentials")
    assert page.get_by_role("status").inner_text() == "browser-viewer is gone."
    assert "the admin key dropped it" in page.get_by_role("region", name="Changes").inner_text()

    asks = seen.get_by_label("Admin key")
    while not asks.is_visible():  # the service hears of it within a second
        seen.get_by_role("link", name="Access").or_(asks).click()
    assert "may have been revoked" in seen.get_by_role("alert").inner_text()
    other.check()


def test_bad_input_is_reported_and_changes_nothing(signed_in: httpx.Client) -> None:
    made = signed_in.post("create-credential", data={"name": "browser-bad"}, follow_redirects=True)
    assert (made.status_code, made.headers["cache-control"]) == (200, "no-store")
    try:
        before = signed_in.get("access-log").text
        for order, fields, message in (
            ("create-credential", {"name": ""}, "name may contain up to 128 letters"),
            ("create-credential", {"name": "<b>"}, "not &#39;&lt;b&gt;&#39;"),
            ("create-credential", {"name": "browser-bad"}, "credential browser-bad already exists"),
            ("rotate-token", {"name": "nobody"}, "there is no credential"),
            (
                "rotate-token",
                {"name": "browser-bad", "keep_ms": "1h"},
                "keep_ms: &#39;1h&#39; is not a whole number",
            ),
            ("rotate-token", {"name": "browser-bad", "keep_ms": "-1"}, "keep_ms: Input should be greater"),
            ("set-right", {"name": "browser-bad", "right": "read"}, "Enter a table name"),
            ("set-right", {"name": "browser-bad", "right": "read", "table": "none"}, "there is no table"),
            ("set-right", {"name": "browser-bad", "right": "all", "scope": "cluster"}, "right: Input should be"),
            ("set-right", {"name": "browser-bad", "right": "read", "scope": "world"}, "scope: Input should be"),
            ("set-right", {"name": "nobody", "right": "read", "scope": "cluster"}, "there is no credential"),
            (
                "set-right",
                {"name": "browser-bad", "right": "read", "scope": "cluster", "rate": "1.5"},
                "rate: &#39;1.5&#39; is not a whole number",
            ),
            ("drop-credential", {"name": "browser-bad", "typed": "bad"}, "Nothing was changed"),
            ("drop-credential", {"name": "nobody", "typed": "nobody"}, "there is no credential"),
        ):
            answer = signed_in.post(order, data=fields)
            text = answer.text.lower()
            assert answer.status_code in (400, 404) and message.lower() in text, (order, fields, answer.text)
        assert signed_in.get("credential?name=nobody").status_code == 404
        assert signed_in.get("access-log").text == before
    finally:
        signed_in.post("drop-credential", data={"name": "browser-bad", "typed": "browser-bad"})
