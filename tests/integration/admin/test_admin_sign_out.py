"""Signing out of the console, with several admin services, restarts, an outage and a held upgrade."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import httpx
from flotta_admin.service import AdminService
from flotta_coordinator.core.state import SignOuts

from tests.harness.cluster.held_upgrades import finish, held_cluster
from tests.harness.cluster.whole_cluster import KEY, WholeCluster, running
from tests.harness.waiting import until


async def send(service: AdminService, method: str, page: str, cookie: str = "") -> httpx.Response:
    headers = {"sec-fetch-site": "same-origin", "cookie": cookie}
    async with httpx.AsyncClient(headers=headers, trust_env=False, timeout=60, verify=False) as web:
        form = {"secret": KEY} if method == "POST" else None
        return await web.request(method, f"http://127.0.0.1:{service.port}/console/{page}", data=form)


def cookie_of(answer: httpx.Response) -> str:
    return answer.headers["set-cookie"].partition(";")[0]


async def sign_in(service: AdminService, previous: str = "") -> str:
    return cookie_of(await send(service, "POST", "sign-in", previous))


async def reaches(service: AdminService, cookie: str, status: int) -> None:
    """Wait until a page has this status: 200 in a session, 303 without one."""

    async def page_status() -> int:
        return (await send(service, "GET", "create-table", cookie)).status_code

    await until(page_status, accept=lambda got: got == status)


@asynccontextmanager
async def second_admin(cluster: WholeCluster) -> AsyncIterator[AdminService]:
    """The admin service that ran so far. `cluster.admin` is a new one."""
    first = cluster.admin
    await cluster.web.aclose()
    await cluster.start_admin()
    try:
        yield first
    finally:
        await first.stop()


async def restart_everything(cluster: WholeCluster) -> None:
    await cluster.stop_admin()
    await cluster.leader.stop()
    await cluster.start_coordinator()
    await cluster.start_admin()


async def test_sign_out_holds_at_every_service_and_after_a_restart(tmp_path: Path) -> None:
    async with running(tmp_path, nodes=0, backup_dir=None) as cluster:
        async with second_admin(cluster) as other:
            ended = await sign_in(other)
            replaced = await sign_in(other)
            kept = await sign_in(other, previous=replaced)
            with_token = cookie_of(await send(other, "POST", "key-token", ended))
            await reaches(cluster.admin, with_token, 200)
            await send(other, "POST", "sign-out", ended)
            assert (await send(other, "GET", "create-table", ended)).status_code == 303
            for cookie in (ended, with_token, replaced):
                await reaches(cluster.admin, cookie, 303)
            await until(lambda: len(cluster.leader.store.state().sign_outs.sessions) == 2)
        await restart_everything(cluster)
        await reaches(cluster.admin, kept, 200)
        assert (await send(cluster.admin, "GET", "create-table", ended)).status_code == 303


async def test_sign_out_during_an_outage_spreads_afterwards(tmp_path: Path) -> None:
    async with running(tmp_path, nodes=0, backup_dir=None) as cluster, second_admin(cluster) as other:
        await cluster.leader.stop()
        ended = await sign_in(other)
        await reaches(other, ended, 200)
        assert "flotta_told" in cookie_of(await send(other, "POST", "sign-out", ended)), "a notice says it is pending"
        assert (await send(other, "GET", "create-table", ended)).status_code == 303
        unverified = await send(cluster.admin, "GET", "create-table", ended)
        assert unverified.status_code == 503 and "cannot be verified" in unverified.text
        await cluster.start_coordinator()
        await until(lambda: cluster.leader.store.state().sign_outs.sessions)
        await reaches(cluster.admin, ended, 303)


async def test_sign_out_during_a_held_upgrade_is_not_stored_and_never_undone(tmp_path: Path) -> None:
    async with held_cluster(tmp_path, nodes=1, backup_dir=None) as cluster:
        async with second_admin(cluster) as other:
            ended = await sign_in(other)
            await reaches(cluster.admin, ended, 200)
            await send(other, "POST", "sign-out", ended)
            await reaches(cluster.admin, ended, 303)
        assert cluster.leader.store.state().sign_outs == SignOuts()
        await restart_everything(cluster)
        await reaches(cluster.admin, ended, 303)
        kept = await sign_in(cluster.admin)
        await finish(cluster)
        await until(lambda: cluster.leader.store.state().sign_outs.complete_from_ms)
        await restart_everything(cluster)
        await reaches(cluster.admin, kept, 200)
        assert (await send(cluster.admin, "GET", "create-table", ended)).status_code == 303
