"""Console authentication: real requests to real admin services, as browsers and proxies send them."""

from __future__ import annotations

import asyncio
import json
import re
from pathlib import Path
from typing import Any

import httpx
import pytest
from flotta_admin.operations.seals import Seals
from flotta_admin.service import AdminService
from pydantic import SecretStr

from tests.harness.cluster.whole_cluster import running
from tests.harness.manual_clock import ManualClock
from tests.harness.network import certificates
from tests.harness.waiting import until
from tests.integration.admin.admin_support import KEY, TOKEN, Cluster, admin, client

CODES = "/admin/console/codes"
PAGE = {"accept": "text/html,*/*;q=0.8"}


def browser(service: AdminService, scheme: str = "http", **headers: str) -> httpx.AsyncClient:
    """Keeps cookies and follows no redirect. Like one that uses plain HTTP to another machine, it says nothing about
    the site that a form is from but `Origin`."""
    base = f"{scheme}://127.0.0.1:{service.port}"
    return httpx.AsyncClient(
        base_url=base, headers={**PAGE, "origin": base, **headers}, trust_env=False, timeout=30, verify=False
    )


async def sign_in(web: httpx.AsyncClient, secret: str = KEY, **more: str) -> httpx.Response:
    return await web.post("/console/sign-in", data={"secret": secret, **more})


async def is_in(web: httpx.AsyncClient) -> bool:
    """Whether the pages open."""
    answer = await web.get("/console/")
    return answer.status_code not in (303, 401) and "sign-out" in answer.text


async def test_code_signs_in_only_once(cluster: Cluster) -> None:
    async with admin(cluster.addresses) as service, client(service) as api, browser(service) as web:
        assert (await web.post(CODES)).status_code == 401
        made = (await api.post(CODES)).json()
        assert made["path"] == f"console/sign-in?code={made['code']}"
        answer = await web.get(f"/{made['path']}")
        assert (answer.status_code, answer.headers["location"]) == (303, ".")
        assert await is_in(web)
        assert (await web.get(f"/{made['path']}")).status_code == 303, "the same browser opens it twice"
        async with browser(service) as other:
            answer = await other.get(f"/{made['path']}")
            assert answer.status_code == 401 and "for a new one" in answer.text
            assert "set-cookie" not in answer.headers
            assert (await other.get("/console/sign-in?code=nonsense")).status_code == 401


async def test_a_code_works_once_in_the_cluster(tmp_path: Path) -> None:
    async def statuses(path: str, *services: AdminService) -> list[int]:
        async def status(service: AdminService) -> int:
            async with browser(service) as web:
                return (await web.get(f"/{path}")).status_code

        return sorted(await asyncio.gather(*map(status, services)))

    async with running(tmp_path, nodes=0, backup_dir=None) as cluster:
        first, first_api = cluster.admin, cluster.web
        await cluster.start_admin()
        try:
            assert (await cluster.web.get("/admin/nodes")).status_code == 200, "a coordinator leads"
            used, kept, lost = [(await cluster.web.post(CODES)).json()["path"] for _ in range(3)]
            assert await statuses(used, first, cluster.admin) == [303, 401]
            await cluster.stop_admin()
            await cluster.start_admin()
            assert await statuses(kept, first, cluster.admin) == [303, 401], "the service that issued it has restarted"
            assert cluster.leader is not None
            await cluster.leader.stop()
            local = (await cluster.web.post(CODES)).json()["path"]
            assert [await statuses(local, service) for service in (first, cluster.admin)] == [[401], [303]]
            await cluster.start_coordinator()
            for path in (used, kept, lost, local):
                assert await statuses(path, first, cluster.admin) == [401, 401]
        finally:
            await first_api.aclose()
            await first.stop()


async def test_only_services_with_the_same_secrets_share_sessions(cluster: Cluster) -> None:
    async with admin(cluster.addresses) as one, admin(cluster.addresses) as other, browser(one) as web:
        async with browser(other) as behind_the_same_name:
            await sign_in(behind_the_same_name)  # these coordinators keep no sign-outs, so its record starts here
            assert (await sign_in(web)).status_code == 303
            behind_the_same_name.cookies = web.cookies
            assert await is_in(behind_the_same_name)
        async with admin(cluster.addresses, api_key=SecretStr("a new key")) as changed, browser(changed) as later:
            later.cookies = web.cookies
            answer = await later.get("/console/")
            assert (answer.status_code, answer.headers["location"]) == (303, "sign-in")


FORMS = [
    ({"origin": "http://db1:8089", "host": "db1:8089"}, 303),
    ({"origin": "https://ops.example", "host": "127.0.0.1:8089", "x-forwarded-host": "ops.example"}, 303),
    ({"origin": "https://ops.example", "x-forwarded-host": "ops.example, inner.example"}, 303),
    ({"origin": "https://ops.example", "sec-fetch-site": "same-origin"}, 303),
    ({"origin": "http://db1:9999", "host": "db1:8089"}, 403),
    ({"origin": "http://db1:8089", "host": "db1:8089", "sec-fetch-site": "same-site"}, 403),
    ({"origin": "null", "host": "db1:8089"}, 403),
    ({"origin": "", "host": "", "x-forwarded-host": ""}, 403),
]


async def test_cross_site_forms_are_refused(cluster: Cluster) -> None:
    async with admin(cluster.addresses) as service:
        for headers, status in FORMS:
            async with browser(service, **headers) as web:
                answer = await sign_in(web)
            assert answer.status_code == status, headers
            if status == 403:
                assert "make the proxy forward the Host header" in answer.text and "set-cookie" not in answer.headers


async def test_cookie_is_scoped_to_console_and_secure_under_tls(cluster: Cluster, tmp_path: Path) -> None:
    authority = certificates.Authority(tmp_path)
    files = certificates.settings(authority.files(authority.sign("admin")))
    async with admin(cluster.addresses) as plain, browser(plain) as web:
        cookie = (await sign_in(web)).headers["set-cookie"]
        assert "; HttpOnly" in cookie and "SameSite=lax" in cookie
        assert "Secure" not in cookie and "Path" not in cookie, "a browser takes the folder of the page"
        behind_a_proxy = await web.post(
            "/console/sign-in", data={"secret": KEY}, headers={"x-forwarded-proto": "https"}
        )
        assert "; Secure" in behind_a_proxy.headers["set-cookie"]
    async with admin(cluster.addresses, **files) as encrypted, browser(encrypted, "https") as web:
        assert "; Secure" in (await sign_in(web)).headers["set-cookie"]
        assert await is_in(web)


async def test_links_are_relative_even_under_a_path_prefix(cluster: Cluster) -> None:
    async with admin(cluster.addresses, root_path="/flotta") as service, browser(service) as web:
        locations = {"/": "console/", "/console": "console/", "/flotta": "flotta/console/", "/flotta/": "console/"}
        locations |= {"/flotta/console": "console/", "/flotta/console/": "sign-in"}
        found = {path: (await web.get(path)).headers["location"] for path in locations}
        assert found == locations
        page = (await web.get("/flotta/console/sign-in")).text
        links = re.findall(r'(?:href|src|action)="([^"]*)"', page)
        assert len(links) > 3 and not [link for link in links if link.startswith(("/", "http"))]
        for link in links:
            if link.startswith("static/"):
                file = await web.get(f"/flotta/console/{link}")
                assert (file.status_code, "immutable" in file.headers["cache-control"]) == (200, True)


async def test_sign_in_redirects_only_to_console_pages(cluster: Cluster) -> None:
    async with admin(cluster.addresses) as service, browser(service) as web:
        for to in ("//evil.example", "https://evil.example", "/admin", "a\r\nb", "../x", "sign in"):
            assert (await sign_in(web, to=to)).headers["location"] == ".", to
        assert (await sign_in(web, to="table?name=a%20b")).headers["location"] == "table?name=a%20b"


async def test_invalid_form_input_is_rejected(cluster: Cluster) -> None:
    async with admin(cluster.addresses) as service, browser(service) as web:
        for secret, status in (("", 400), (" ", 400), ("é", 401), ("x" * 9_000, 401), ("<b>", 401)):
            answer = await sign_in(web, secret)
            assert (answer.status_code, "set-cookie" in answer.headers) == (status, False), secret[:9]
        assert (await sign_in(web, "x" * (1 << 21))).status_code == 413
        assert (await web.get("/console/sign-out")).status_code == 405
        name = f"flotta_console_{Seals(KEY, TOKEN, ManualClock()).cluster}"
        for cookie in ("", "é", "gAAAA"):
            headers = {"cookie": f"{name}={cookie}".encode()}
            assert (await web.get("/console/", headers=headers)).status_code == 303


async def test_token_grants_access_until_revoked(tmp_path: Path) -> None:
    async with running(tmp_path, nodes=1, backup_dir=None) as cluster:
        await cluster.create(1, 1)
        api = cluster.web
        token = (await api.post("/admin/credentials", json={"name": "ann"})).json()["token"]
        await api.post("/admin/credentials/ann/grants", json={"scope": "cluster", "right": "admin"})
        base = str(api.base_url).rstrip("/")
        bearer = {"X-Admin-Api-Key": "", "Authorization": f"Bearer {token}"}

        async def answers(path: str, **how: Any) -> bool:
            return (await api.request(path=path, **how)).status_code == 200

        async def may_act() -> bool:
            return (await api.post(CODES, headers=bearer)).status_code == 200

        await until(may_act)
        options: dict[str, Any] = {"base_url": base, "headers": {"origin": base}, "trust_env": False, "verify": False}
        async with httpx.AsyncClient(**options) as typed, httpx.AsyncClient(**options) as by_code:
            assert (await sign_in(typed, token)).status_code == 303
            made = (await api.post(CODES, headers=bearer)).json()
            assert (await by_code.get(f"/{made['path']}")).status_code == 303
            unused = (await api.post(CODES, headers=bearer)).json()
            for web in (typed, by_code):
                assert "credential ann" in (await web.get("/console/")).text
            await api.delete("/admin/credentials/ann")

            async def is_out() -> bool:
                return (await typed.get("/console/")).status_code == 401

            await until(is_out)
            assert "may have been revoked" in (await by_code.get("/console/")).text
            assert (await by_code.get("/console/", headers={"hx-request": "true"})).headers["hx-refresh"] == "true"
            assert (await by_code.get(f"/{unused['path']}")).status_code == 401
            assert (await sign_in(typed, token)).status_code == 401


async def test_console_reads_do_not_count_against_the_rate_limit(cluster: Cluster) -> None:
    limits = {"rate_limit_enabled": True, "rate_limit_per_minute": 3}
    async with admin(cluster.addresses, **limits) as service, client(service) as api, browser(service) as web:
        assert (await sign_in(web)).status_code == 303
        for _ in range(5):
            assert await is_in(web)
        assert [(await sign_in(web, "wrong")).status_code for _ in range(3)] == [401, 401, 429]
        refused = await web.post("/console/sign-out")
        assert refused.status_code == 429 and "rate_limit_per_minute" in refused.text
        assert int(refused.headers["retry-after"]) > 0
        assert (await api.get("/admin/nodes")).text == "Rate limit exceeded"


async def test_disallowed_address_gets_instructions(cluster: Cluster) -> None:
    async with admin(cluster.addresses, allowed_ips=("10.0.0.0/8",)) as service, browser(service) as web:
        for path in ("/", "/console/", "/console/static/console.css"):
            answer = await web.get(path)
            assert answer.status_code == 403
            assert "<code>127.0.0.1</code>" in answer.text and f"ssh -L {service.port}:" in answer.text
        assert (await web.get("/", headers={"accept": "*/*"})).json() == {"error": "ip_not_allowed", "path": "/"}


async def test_open_pages_fill_neither_the_log_nor_the_metrics(
    cluster: Cluster, capfd: pytest.CaptureFixture[str]
) -> None:
    async with admin(cluster.addresses) as service, browser(service) as web:
        await sign_in(web)
        for path, headers in (
            ("/console/", {"hx-request": "true"}),
            ("/console/static/console.css", {}),
            ("/console/seen", {}),
            ("/console/sign-in?code=secret", {}),
        ):
            await web.get(path, headers=headers)
        lines = [json.loads(line) for line in capfd.readouterr().err.splitlines() if '"event": "request"' in line]
        assert [(line["method"], line["path"]) for line in lines] == [
            ("POST", "/console/sign-in"),
            ("GET", "/console/seen"),
            ("GET", "/console/sign-in"),
        ]
        text = (await web.get("/metrics")).text
        routes = set(re.findall(r'flotta_admin_http_requests_total\{method="\w+",route="([^"]*)"', text))
        assert routes == {"/console/", "/console/static/{name}", "/console/sign-in", "unmatched"}
