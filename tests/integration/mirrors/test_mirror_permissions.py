"""A mirror is never more open than its source, on whole clusters: Rome, and Paris, which mirrors it."""

from __future__ import annotations

import asyncio
import re
import shlex

import pytest
from click.testing import CliRunner
from flotta import AsyncClient, PermissionDeniedError
from flotta_gateway.faces.flotta.sources.service import SourcesService

from tests.harness.client.built_command_line import command_line
from tests.harness.cluster.earlier_states import limit_no_mirrors
from tests.harness.cluster.whole_cluster import KEY, running
from tests.harness.mirrors.two_sites import Sites, address_of
from tests.harness.waiting import until


@pytest.fixture
async def sites(tmp_path):
    """Rome has the tables `salaries` and `prices`, and a credential for Paris, which does not mirror it yet."""
    async with (
        running(tmp_path / "rome", nodes=1, backup_dir=None) as rome,
        running(tmp_path / "paris", nodes=1, backup_dir=None) as paris,
    ):
        await rome.create(1, 1)
        async with AsyncClient(address_of(rome), timeout_ms=30_000) as client:
            for name in ("salaries", "prices"):
                await client.create_table(name, replicas=1)
                await client.table(name).put("ann", "5000")
        token = (await rome.web.post("/admin/credentials", json={"name": "paris"})).json()["token"]
        await grant(rome, "paris", "write")
        paris.of_gateway = {"mirror_source": (address_of(rome),), "mirror_token": token}
        yield Sites(rome, paris)


async def grant(cluster, name, right, table=None):
    scope = {"scope": "table", "table": table} if table else {"scope": "tables"}
    answer = await cluster.web.post(f"/admin/credentials/{name}/grants", json={"right": right, **scope})
    assert answer.is_success, answer.text


async def close_in_rome(sites, right="none"):
    await grant(sites.rome, "anonymous", right, "salaries")
    await until(lambda: is_refused(sites.rome, lambda table: table.put("ann", "5000")))


async def begin(sites, *tables):
    await sites.paris.stop_gateway()
    await sites.paris.start_gateway()
    for table in tables:
        await sites.shown(table)


async def is_refused(cluster, call, table="salaries"):
    """Whether a client without a token is refused."""
    async with AsyncClient(address_of(cluster), timeout_ms=30_000) as client:
        try:
            await call(client.table(table))
        except PermissionDeniedError:
            return True
        return False


def read(table):
    return table.get("ann")


def write(table):
    return table.put("ann", "1")


async def test_a_mirror_follows_the_permissions_of_its_source(sites):
    await close_in_rome(sites, "read")
    await begin(sites, "salaries", "prices")
    assert await is_refused(sites.paris, write), "Paris's token would have written it in Rome"
    assert not await is_refused(sites.paris, read)
    assert not await is_refused(sites.paris, write, "prices")
    await close_in_rome(sites)
    await until(lambda: is_refused(sites.paris, read))
    assert not sites.paris.gateway.core.mirrors.open_problem()


async def test_status_names_the_command_that_closes_an_older_mirror(sites, monkeypatch, tmp_path):
    with monkeypatch.context() as patch:
        limit_no_mirrors(patch)
        await begin(sites, "salaries")
    await close_in_rome(sites)

    async def problems():
        findings = (await sites.paris.web.get("/admin/status")).json()["findings"]
        return [finding for finding in findings if finding["kind"] == "mirror-open"]

    await until(problems)
    (problem,) = await problems()
    assert problem["is_problem"] and not await is_refused(sites.paris, read)
    (command,) = re.findall("`(.*)`", problem["text"])
    admin = f"http://127.0.0.1:{sites.paris.admin.port}"
    environ = {"FLOTTA_ADMIN": admin, "FLOTTA_ADMIN_API_KEY": KEY, "XDG_CONFIG_HOME": str(tmp_path)}
    ended = await asyncio.to_thread(CliRunner(env=environ).invoke, command_line(), shlex.split(command)[1:])
    assert ended.exit_code == 0, ended.output
    await until(lambda: is_refused(sites.paris, read))
    assert not sites.paris.gateway.core.mirrors.open_problem()


async def test_a_source_that_does_not_report_permissions_counts_as_closed(sites, monkeypatch):
    describe = SourcesService._description

    def of_earlier_release(*arguments):
        answer = describe(*arguments)
        for table in answer.tables:
            table.ClearField("anonymous")
        return answer

    monkeypatch.setattr(SourcesService, "_description", of_earlier_release)
    await close_in_rome(sites)
    await begin(sites, "salaries")
    assert await is_refused(sites.paris, read)
