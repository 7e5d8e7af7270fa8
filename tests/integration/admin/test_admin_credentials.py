"""/admin/credentials on a whole cluster, and the permissions of credentials in the admin API itself."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import httpx

from tests.harness.cluster.whole_cluster import running
from tests.harness.waiting import until

AT = "/admin/credentials"


async def test_credentials_are_created_granted_rotated_and_dropped(tmp_path: Path) -> None:
    async with running(tmp_path, nodes=1, backup_dir=None) as cluster:
        web = cluster.web
        await cluster.create(1, 1)
        assert (await web.get(AT)).json() == []
        credential = (await web.post(AT, json={"name": "billing"})).json()
        assert credential["token"].startswith("flotta_") and credential["message"] == "billing is created"
        assert (await web.post(AT, json={"name": "billing"})).status_code == 409
        granted = await web.post(f"{AT}/billing/grants", json={"table": "default", "right": "write", "rate": 100})
        assert granted.json()["message"] == "billing may write table default, up to 100 requests/s"
        (listed,) = (await web.get(AT)).json()
        grant = {"scope": "table", "table": "default", "right": "write", "rate": 100, "bytes": 0, "keys": 0}
        assert (listed["name"], listed["tokens"], listed["grants"]) == ("billing", 1, [grant])
        replaced = (await web.post(f"{AT}/billing/token", json={"keep_ms": 60_000})).json()
        assert replaced["token"] not in ("", credential["token"]) and (await web.get(AT)).json()[0]["tokens"] == 2

        await check_bad_input(web)
        await check_cluster_permissions(web, replaced["token"])

        await check_wrong_tokens(web)
        await check_ineffective_changes(web)

        assert (await web.delete(f"{AT}/billing")).json()["message"] == "billing is gone"
        assert (await web.delete(f"{AT}/billing")).status_code == 404
        log = (await web.get(f"{AT}/log")).json()["decisions"]
        assert [decision["kind"] for decision in log][:2] == ["credential-created", "credential-granted"]
        reasons = " ".join(decision["reason"] for decision in log)
        assert "the admin key created it" in reasons and "credential billing created it" in reasons


async def check_ineffective_changes(web: httpx.AsyncClient) -> None:
    (await web.post(AT, json={"name": "sso", "signed": True})).raise_for_status()
    rotated = await web.post(f"{AT}/sso/token", json={})
    assert rotated.status_code == 400 and "without --signed" in rotated.json()["message"]
    for scope, option in (({"table": "default"}, "--table default"), ({"scope": "tables"}, "--all-tables")):
        (await web.post(f"{AT}/sso/grants", json=scope | {"right": "none"})).raise_for_status()
        (await web.post(f"{AT}/anonymous/grants", json=scope | {"right": "read"})).raise_for_status()
        defeated = await web.post(f"{AT}/sso/grants", json=scope | {"right": "none"})
        assert defeated.status_code == 400 and f"revoke anonymous {option}`" in defeated.json()["message"]
    assert (await web.delete(f"{AT}/anonymous")).status_code == 400


async def check_bad_input(web: httpx.AsyncClient) -> None:
    for path, body, message in (
        ("", {"name": "a b"}, "name may contain up to 128 letters"),
        ("", {}, "name"),
        ("/billing/grants", {"table": "default", "right": "all"}, "right"),
        ("/billing/grants", {"right": "read"}, "table: required if the scope"),
        (
            "/billing/grants",
            {"scope": "tables", "table": "default", "right": "read"},
            "table: required if the scope",
        ),
        ("/billing/grants", {"table": "default", "right": "read", "rate": -1}, "rate"),
        ("/billing/token", {"keep_ms": 1 << 40}, "keep_ms"),
        ("/anonymous/token", {}, "there is no credential"),
    ):
        answer = await web.post(AT + path, json=body)
        assert answer.status_code in (400, 404) and message in answer.json()["message"], (path, body, answer.text)
    for path, body in (
        ("/nobody/grants", {"table": "default", "right": "read"}),
        ("/billing/grants", {"table": "none", "right": "read"}),
    ):
        assert (await web.post(AT + path, json=body)).status_code == 404


async def check_cluster_permissions(web: httpx.AsyncClient, token: str) -> None:
    """The permissions of the credential in the admin API, without the admin key."""

    async def asked(method: str, path: str, body: Any = None) -> int:
        headers = {"X-Admin-Api-Key": "", "Authorization": f"Bearer {token}"}
        return (await web.request(method, path, json=body, headers=headers)).status_code

    async def reached(right: str, codes: tuple[int, int]) -> None:
        await web.post(f"{AT}/billing/grants", json={"scope": "cluster", "right": right})

        async def are() -> bool:
            return (await asked("GET", "/admin/nodes"), await asked("POST", AT, {"name": right})) == codes

        await until(are)

    await reached("none", (403, 403))
    await reached("read", (200, 403))
    await reached("admin", (200, 200))


async def check_wrong_tokens(web: httpx.AsyncClient) -> None:
    for header in ("", "Bearer", "Bearer wrong", "Basic YTpi", "Bearer " + "x" * 9_000):
        answer = await web.get("/admin/nodes", headers={"X-Admin-Api-Key": "", "Authorization": header})
        assert (answer.status_code, answer.json()["error"]) == (401, "invalid_api_key"), header[:20]
