"""Signing in and out."""

from __future__ import annotations

import re

import httpx
import pytest

from tests.harness.console.console_browser import ANOTHER_MACHINE, Console
from tests.harness.network.path_proxy import path_proxy


@pytest.mark.system
def test_sign_in_requires_the_correct_key(console: Console) -> None:
    page = console.page
    page.goto(console.address)
    page.get_by_label("Admin key").fill("wrong")
    page.get_by_role("button", name="Sign in").click()
    assert "Invalid admin key or token" in page.get_by_role("alert").inner_text()
    assert console.faults() == []
    page.get_by_label("Admin key").fill(console.key())
    page.get_by_role("button", name="Sign in").click()
    page.get_by_role("button", name="Sign out").click()
    page.get_by_label("Admin key").wait_for()
    page.goto(console.address)
    assert page.get_by_label("Admin key").is_visible()


@pytest.mark.system
def test_sign_out_ends_the_session_for_back_and_for_a_copy_of_the_cookie(console: Console) -> None:
    page = console.sign_in("access")
    page.get_by_role("link", name="Tables").click()
    page.get_by_role("heading", name="Tables").wait_for()
    copy = {cookie["name"]: cookie["value"] for cookie in console.context.cookies()}
    assert httpx.get(f"{console.address}access", cookies=copy).status_code == 200
    page.get_by_role("button", name="Sign out").click()
    page.get_by_label("Admin key").wait_for()
    assert httpx.get(f"{console.address}access", cookies=copy).headers["location"] == "sign-in?to=access"
    for protected in ("tables", "access"):
        page.go_back()
        assert page.url == f"{console.address}sign-in?to={protected}"
        assert page.get_by_role("navigation").count() == 0


def test_admin_api_rejects_the_session_cookie(signed_in: httpx.Client) -> None:
    cookies = dict(signed_in.cookies)
    assert len(cookies) == 1
    assert httpx.get(signed_in.base_url, cookies=cookies).status_code == 200
    assert httpx.get(signed_in.base_url.join("/admin/nodes"), cookies=cookies).status_code == 401


def test_cross_site_form_has_no_effect(signed_in: httpx.Client) -> None:
    for headers in ({"origin": "https://evil.example"}, {"sec-fetch-site": "cross-site"}, {}):
        answer = httpx.post(signed_in.base_url.join("sign-out"), cookies=dict(signed_in.cookies), headers=headers)
        assert (answer.status_code, "set-cookie" in answer.headers) == (403, False)


@pytest.mark.system
def test_url_with_a_code_signs_in(console: Console) -> None:
    printed = console.run.cli("console").stdout.decode().strip()
    assert printed.startswith(f"{console.address}sign-in?code=")
    console.page.goto(printed)
    console.page.get_by_role("button", name="Sign out").wait_for()
    assert console.page.url == console.address


@pytest.mark.system
def test_sign_in_works_behind_a_proxy_over_plain_http(console: Console) -> None:
    """Browsers then send no `Sec-Fetch-Site`, and take no `Secure` cookie."""
    with path_proxy(console.address.removesuffix("/console/"), "/ops/flotta") as port:
        address = f"http://{ANOTHER_MACHINE}:{port}/ops/flotta"
        page = console.page
        page.goto(f"{address}/")
        page.get_by_label("Admin key").fill(console.key())
        with page.expect_request("**/sign-in") as posted:
            page.get_by_role("button", name="Sign in").click()
        assert "sec-fetch-site" not in posted.value.all_headers()
        page.get_by_role("navigation").wait_for()
        assert page.url == f"{address}/console/"
        with page.expect_response("**/console/*") as updated:  # the page updates itself below the path, too
            pass
        assert updated.value.status == 200
        cookies = console.context.cookies()
        assert {(one["path"], one["secure"]) for one in cookies} == {("/ops/flotta/console", False)}
        page.get_by_role("button", name="Sign out").click()
        page.get_by_label("Admin key").wait_for()
        assert page.url == f"{address}/console/sign-in"


@pytest.mark.system
def test_a_link_from_another_site_opens_the_page(console: Console) -> None:
    console.sign_in()
    with path_proxy(console.address.removesuffix("/console/"), "/chat") as port:
        console.page.goto(f"http://{ANOTHER_MACHINE}:{port}/chat/console/sign-in")
        console.page.evaluate("address => location.assign(address)", console.address)
        console.page.get_by_role("button", name="Sign out").wait_for()


@pytest.mark.system
def test_open_page_redirects_to_sign_in_after_session_ends(console: Console) -> None:
    page = console.sign_in()
    console.context.clear_cookies()
    page.get_by_label("Admin key").wait_for()


@pytest.mark.system
def test_disconnected_page_keeps_its_data_and_shows_its_age(console: Console) -> None:
    page = console.sign_in()
    title, notice = page.locator("#live h1"), page.get_by_text("No response since")
    shown = title.inner_text()
    for answer in (lambda route: route.fulfill(status=503, body="<p>no</p>"), lambda route: route.abort()):
        page.route("**/console/", answer)
        notice.wait_for()
        assert re.search(r"since \d{4}-\d\d-\d\d \d\d:\d\d:\d\d UTC", notice.inner_text())
        assert title.inner_text() == shown
        page.unroute("**/console/")
        notice.wait_for(state="hidden")
