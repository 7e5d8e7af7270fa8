"""The pages on mirrors keep their promises on two clusters of separate services, with TLS and required tokens.

Each command line has only the config file and the token that the guides create. `make production-test` follows the
guide on `flotta server`.
"""

from __future__ import annotations

import re
import shutil
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import httpx
import pytest
from flotta import AsyncClient, PermissionDeniedError, TlsFiles
from flotta_gateway.settings import GatewaySettings
from flotta_runtime.config.settings_load import load_settings

from tests.harness.cluster.cheap_services import rare_timers, small_log_segments  # noqa: F401 - fixtures
from tests.harness.cluster.whole_cluster import KEY, WholeCluster
from tests.harness.docs.documented import check_columns, in_a_shell
from tests.harness.docs.guides import Step, steps
from tests.harness.network.certificates import Authority
from tests.harness.network.certificates import settings as tls_settings
from tests.harness.processes import forks
from tests.harness.waiting import until

REFERENCE = Path(__file__).resolve().parents[3] / "docs/reference/mirrors.md"
GUIDE = "back-up/set-up-mirror"
DEPLOY = "deploy/separate-services"
ALLOW_PARIS, _, _, _, ADD_SOURCE, FOLLOWING, PREPARE_APP = steps(f"{GUIDE}#set-up-the-mirror")
ALLOW_ROME, PREVIEW_REJOIN, REJOIN, PROMOTE_ALL, REJOINED = steps(f"{GUIDE}#fail-back-to-the-first-site")
CREATE_OPERATOR, CLOSE_CLUSTER = steps(f"{DEPLOY}#close-an-open-cluster")
TABLES = ("default", "ns/flotta-locks", "orders")


def reference_steps() -> list[Step]:
    """The reference's commands, which all run in Paris, with their output."""
    blocks = "".join(re.findall(r"(?ms)^```console\n(.*?)^```", REFERENCE.read_text("utf-8")))
    return [Step(*command.split("\n", 1)) for command in blocks.split("mirror$ ")[1:]]


def mirror_settings(folder: Path, site: Site) -> dict[str, Any]:
    """Those that the guide shows, for mirroring `site`, with the addresses and files of this test."""
    block = "\n".join(re.findall(r"(?m)^mirror_.*", ADD_SOURCE.script))
    block = re.sub(r', "rome[23]:7000"', "", block).replace("rome1:7000", site.address)
    if site.name == "paris":
        block = block.replace("paris-token", "rome-token").replace("rome-ca", "paris-ca")
    file = folder / "gateway.toml"
    file.write_text(block.replace("/etc/flotta", str(folder)))
    loaded = load_settings(GatewaySettings, ["--config", str(file)], {"FLOTTA_INTERNAL_TOKEN": "token"})
    return {name: getattr(loaded, name) for name in loaded.model_fields_set if name.startswith("mirror_")}


class Site:
    """Both sites run their commands in `folder`, which stands for copying files between them."""

    def __init__(self, cluster: WholeCluster, folder: Path, home: Path) -> None:
        self.cluster = cluster
        self.name = home.name
        self._folder = folder
        self._home = home

    async def set_up_command_line(self) -> None:
        (create,) = steps(f"{DEPLOY}#configure-the-command-line")
        *_, use_tls = steps(f"{DEPLOY}#enable-tls")
        script = re.sub(
            r', "db[23]:\d+"', "", create.script + use_tls.script + CREATE_OPERATOR.script + CLOSE_CLUSTER.script
        )
        actual = {
            "db1:7000": self.address,
            "db1:9001": self.cluster.coordinator,
            "db1:8089": f"127.0.0.1:{self.cluster.admin.port}",
            "/etc/flotta": str(self._home),
        }
        for documented, replacement in actual.items():
            script = script.replace(documented, replacement)
        await self.run(script)

    @property
    def address(self) -> str:
        assert self.cluster.gateway is not None
        return f"127.0.0.1:{self.cluster.gateway.port}"

    async def restart(self, **settings: Any) -> None:
        """Restart the gateway at its address, with other settings."""
        await self.cluster.stop_gateway()
        self.cluster.of_gateway = settings
        await self.cluster.start_gateway(self.address)

    async def run(self, command: str) -> str:
        environ = {"PATH": forks.path(), "HOME": str(self._home), "COLUMNS": "200"}
        ended = await in_a_shell(command, environ, self._folder)
        assert ended.code == 0, f"$ {command}\n{ended.output}{ended.errors}"
        return ended.output

    async def do(self, *todo: Step) -> None:
        for step in todo:
            check_columns(step.script, step.output, await self.run(step.script.replace("sudo ", "")))

    async def mirror(self, source: Site) -> None:
        """Restart the other site's gateway without a source, and this one's with it."""
        await source.restart()
        await self.restart(**mirror_settings(self._folder, source))

    async def follows(self, *names: str) -> None:
        """Return once these mirrors have all rows."""

        async def is_whole() -> bool:
            found = {one["name"]: one for one in (await self.cluster.web.get("/admin/mirrors")).json()}
            return all(name in found and found[name]["whole"] and not found[name]["lag_ms"] for name in names)

        await until(is_whole)

    async def may_rejoin(self, *names: str) -> None:
        async def is_offered() -> bool:
            found = (await self.cluster.web.get("/admin/mirrors")).json()
            return {one["name"] for one in found if one["rejoin_cluster_id"]} == set(names)

        await until(is_offered)

    async def keeps(self, mirror: str) -> str:
        """The name of the mirror's kept table, once it has one. Those of other mirrors are dropped."""

        async def kept() -> dict[str, str]:
            return {
                table["name"]: table["mirror"] for table in (await self.cluster.web.get("/admin/mirrors/kept")).json()
            }

        async def is_kept() -> bool:
            return mirror in (await kept()).values()

        await until(is_kept)
        for name in [name for name, of in (await kept()).items() if of != mirror]:
            await self.run(f"flotta table drop {name} --yes")
        (name,) = await kept()
        return name

    def client(self) -> AsyncClient:
        token = (self._home / ".config/flotta/operator-token").read_text().strip()
        return AsyncClient(self.address, token=token, tls=TlsFiles(ca_file=self._home / "ca.pem"))


@asynccontextmanager
async def running_site(folder: Path, name: str) -> AsyncIterator[Site]:
    home = folder / name
    authority = Authority(home / "ca")
    shutil.copy(authority.cert, home / "ca.pem")
    shutil.copy(authority.cert, folder / f"{name}-ca.pem")
    (home / "admin-key").write_text(KEY)
    cluster = WholeCluster(home, None)
    cluster.shared |= tls_settings(authority.files(authority.sign(name)))
    try:
        await cluster.start(nodes=1)
        await cluster.web.aclose()
        cluster.web = httpx.AsyncClient(
            base_url=f"https://127.0.0.1:{cluster.admin.port}",
            headers={"X-Admin-Api-Key": KEY},
            verify=ssl.create_default_context(cafile=authority.cert),
            trust_env=False,
            timeout=30,
        )
        site = Site(cluster, folder, home)
        await site.set_up_command_line()
        yield site
    finally:
        await cluster.close()


@pytest.fixture
async def sites(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[dict[str, Site]]:
    monkeypatch.setattr("flotta_gateway.mirrors.mirrors.ROUND_MS", 1_000)
    monkeypatch.setattr("flotta_gateway.other_gateways.PERIOD_MS", 500)
    monkeypatch.setattr("flotta_gateway.mirrors.gone_sources.DROP_AFTER_MS", 0)
    async with running_site(tmp_path, "rome") as rome, running_site(tmp_path, "paris") as paris:
        await rome.cluster.create(2, 1)
        yield {"rome": rome, "paris": paris}


async def lock_token(site: Site) -> int:
    async with site.client() as client, client.lock("report") as lock:
        return lock.token


async def picture(site: Site) -> list[Any]:
    """What a drill must leave as it was."""
    state = site.cluster.leader.store.state()
    ordinary = {table.table_id: table for table in state.tables.values() if table.kept is None}
    tables = {table_id: (table.name, table.options, table.mirror is None) for table_id, table in ordinary.items()}
    credentials = {
        name: replace(
            credential, grants=[grant for grant in credential.grants if grant.scope in ("*", "cluster", *ordinary)]
        )
        for name, credential in state.credentials.items()
    }
    async with site.client() as client:
        return [tables, credentials, await client.get("lease"), await client.table("orders").get("order:7")]


async def test_the_page_works_as_it_is_written(sites: dict[str, Site], tmp_path: Path) -> None:
    rome = sites["rome"]
    paris = sites["paris"]
    copy_again, *use_kept_table = reference_steps()
    await rome.run("flotta table create orders --replicas 1 && flotta put order:7 paid --table orders")
    async with rome.client() as client:
        await client.put("lease", "held", ttl_ms=3_600_000)
    tokens = [await lock_token(rome)]

    await rome.do(ALLOW_PARIS)
    await paris.mirror(rome)
    await paris.follows(*TABLES)
    await paris.do(FOLLOWING, PREPARE_APP.replace("/var/lib/flotta/ca.pem", "paris-ca.pem"))
    await rome.run("flotta credential grant paris write --all-tables")
    await paris.run("FLOTTA_TOKEN_FILE=app-token flotta put order:8 open --table orders")
    assert await paris.run("FLOTTA_TOKEN_FILE=app-token flotta get order:8 --table orders") == "open\n"

    allow_move, switch_over = steps(f"{GUIDE}#switch-over-to-the-second-site")
    await paris.do(copy_again)
    await rome.do(allow_move)
    await paris.do(switch_over)

    await rome.cluster.stop_gateway()
    *fail_over, _connect = steps(f"{GUIDE}#fail-over-when-a-site-is-lost")
    await paris.do(*fail_over)
    async with AsyncClient(paris.address, tls=TlsFiles(ca_file=tmp_path / "paris-ca.pem")) as anonymous:
        with pytest.raises(PermissionDeniedError, match="needs a token"):
            await anonymous.table("orders").get("order:7")

    await paris.do(ALLOW_ROME)
    await rome.mirror(paris)
    await rome.follows("orders")
    await rome.may_rejoin("default", "ns/flotta-locks")
    await rome.do(PREVIEW_REJOIN, REJOIN)
    await rome.follows(*TABLES)
    await rome.do(PROMOTE_ALL)
    await paris.mirror(rome)
    await paris.follows(*TABLES)
    await paris.do(REJOINED)

    before = [await picture(site) for site in (rome, paris)]
    versions = []
    for promoted, former in 2 * [(paris, rome), (rome, paris)]:  # two drills
        await promoted.do(PROMOTE_ALL)
        async with promoted.client() as client:
            versions.append(await client.put("counter", "v"))
        tokens.append(await lock_token(promoted))
        await former.mirror(promoted)
        await former.follows(*TABLES)
        await former.do(REJOINED)
    assert versions == sorted(set(versions)) and tokens == sorted(set(tokens))
    assert [await picture(site) for site in (rome, paris)] == before

    await rome.run("flotta table create drafts --replicas 1 && flotta put draft:1 hello --table drafts")
    await paris.follows("drafts")
    await rome.run("flotta table drop drafts --yes")
    name = await paris.keeps("drafts")
    assert "drafts" not in await paris.run("flotta table list")
    assert "`flotta mirror kept`" in await paris.run("flotta status || true")
    for step in use_kept_table:
        await paris.do(Step(*(text.replace("drafts.kept-10042", name) for text in (step.script, step.output))))
    await until(lambda: paris.cluster.leader.store.state().table_named("old-drafts").mirror is None)
    await paris.run("flotta put draft:2 again --table old-drafts")
