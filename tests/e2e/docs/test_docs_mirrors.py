"""The pages on mirrors work as they are written, on two clusters: their commands, and the settings that they show.

`rome$` and `paris$` say on which cluster a command runs. Both clusters use TLS, and each command line has only the
config file and the token that the guides create.
"""

from __future__ import annotations

import re
import shutil
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

import httpx
import pytest
from flotta import AsyncClient, PermissionDeniedError, TlsFiles
from flotta_gateway.settings import GatewaySettings
from flotta_runtime.config.settings_load import load_settings

from tests.harness.cluster.cheap_services import rare_timers, small_log_segments  # noqa: F401 - fixtures
from tests.harness.cluster.whole_cluster import KEY, WholeCluster
from tests.harness.docs.documented import check_output, in_a_shell
from tests.harness.docs.guides import settings, steps
from tests.harness.network.certificates import Authority
from tests.harness.network.certificates import settings as tls_settings
from tests.harness.processes import forks
from tests.harness.waiting import until

DOCS = Path(__file__).resolve().parents[3] / "docs"
PAGES = (
    "how-to/back-up/set-up-mirror.md",
    "reference/mirrors.md",
    "how-to/back-up/switch-over.md",
    "how-to/recover/fail-over.md",
    "how-to/recover/fail-back.md",
)
ADDRESSES = {"rome": "rome1:7000,rome2:7000", "paris": "paris1:7000,paris2:7000"}
TABLES = ("default", "ns/flotta-locks", "orders")


class Command(NamedTuple):
    section: str
    site: str
    text: str
    expected: list[str]


def commands_of(page: str) -> list[Command]:
    found: list[Command] = []
    for section in re.split(r"(?m)^#+ ", page)[1:]:
        for block in re.findall(r"^( *)```console\n(.*?)^ *```", section, re.MULTILINE | re.DOTALL):
            for line in (line.removeprefix(block[0]) for line in block[1].splitlines()):
                if begin := re.match(r"(rome|paris)\$ (.*)", line):
                    found.append(Command(section.partition("\n")[0], begin[1], begin[2], []))
                else:
                    found[-1].expected.append(line)
    return found


def mirror_settings(folder: Path, site: str, source: str) -> dict[str, Any]:
    """Those that the guides show for mirroring a site, with the addresses and files of this test."""
    (block,) = settings({"rome": "back-up/set-up-mirror", "paris": "recover/fail-back"}[site])
    file = folder / "gateway.toml"
    file.write_text(
        re.sub(rf"{site}\d:7000", source, block.replace(f', "{site}2:7000"', "")).replace("/etc/flotta", str(folder))
    )
    loaded = load_settings(GatewaySettings, ["--config", str(file)], {"FLOTTA_INTERNAL_TOKEN": "token"})
    return {name: getattr(loaded, name) for name in loaded.model_fields_set if name.startswith("mirror_")}


class Site:
    """Both sites run their commands in `folder`, which stands for copying files between them."""

    def __init__(self, cluster: WholeCluster, folder: Path, home: Path) -> None:
        self.cluster = cluster
        self._folder = folder
        self._home = home

    async def set_up_command_line(self) -> None:
        create, _check = steps("deploy/connect-command-line")
        *_, use_tls = steps("secure/enable-tls")
        operator, *_ = steps("secure/require-tokens")
        script = re.sub(r', "db[23]:\d+"', "", create.script + use_tls.script + operator.script)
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


class Reader:
    """Follows the page: runs its commands, and restarts the gateways where its text says so."""

    def __init__(self, sites: dict[str, Site], folder: Path) -> None:
        self.page = "".join((DOCS / page).read_text("utf-8") for page in PAGES)
        self._sites, self._folder = sites, folder

    async def mirror(self, source: str) -> None:
        """Restart the gateways of this site without a source, and those of the other one with it."""
        (other,) = self._sites.keys() - {source}
        await self._sites[source].restart()
        await self._sites[other].restart(**mirror_settings(self._folder, source, self._sites[source].address))

    async def type(self, command: Command) -> None:
        output = await self._sites[command.site].run(command.text)
        expected = "\n".join(command.expected)
        for name, site in self._sites.items():
            if site.cluster.gateway is not None:
                expected = expected.replace(ADDRESSES[name], site.address)
        lines = [" ".join(line.split()) for line in expected.splitlines()]
        check_output(command.text, lines, "\n".join(" ".join(line.split()) for line in output.splitlines()))

    def commands(self, *sections: str) -> list[Command]:
        return [command for command in commands_of(self.page) if command.section in sections]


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


@pytest.mark.timeout(400)
async def test_the_page_works_as_it_is_written(sites: dict[str, Site], tmp_path: Path) -> None:
    rome, paris, reader = sites["rome"], sites["paris"], Reader(sites, tmp_path)
    await rome.run("flotta table create orders --replicas 1 && flotta put order:7 paid --table orders")
    async with rome.client() as client:
        await client.put("lease", "held", ttl_ms=3_600_000)
    tokens = [await lock_token(rome)]
    first = (
        "Replicate to a second site with a mirror",
        "Writing through a mirror",
        "Stopped mirrors",
        "Switch over to the second site",
    )
    later = ("Fail over when a site is lost", "Fail back to the first site", "A drill", "Kept tables")
    assert reader.commands(*first, *later) == commands_of(reader.page)

    for command in reader.commands(*first):
        if command.text == "flotta mirror":
            await reader.mirror("rome")
            await paris.follows(*TABLES)
        await reader.type(command)
    await rome.cluster.stop_gateway()
    for command in reader.commands("Fail over when a site is lost"):
        await reader.type(command)
    async with AsyncClient(paris.address, tls=TlsFiles(ca_file=tmp_path / "paris-ca.pem")) as anonymous:
        with pytest.raises(PermissionDeniedError, match="needs a token"):
            await anonymous.table("orders").get("order:7")

    for command in reader.commands("Fail back to the first site"):
        if command.text == "flotta mirror rejoin --all --dry-run":
            await reader.mirror("paris")
            await rome.follows("orders")
            await rome.may_rejoin("default", "ns/flotta-locks")
        if "promote" in command.text:
            await rome.follows(*TABLES)
        if command.text == "flotta mirror":
            await reader.mirror("rome")
            await paris.follows(*TABLES)
        await reader.type(command)

    before, versions = [await picture(site) for site in (rome, paris)], []
    for command in 2 * reader.commands("A drill"):
        site = sites[command.site]
        if command.text == "flotta mirror":
            await reader.mirror("paris" if site is rome else "rome")
            await site.follows(*TABLES)
        await reader.type(command)
        if "promote" in command.text:
            async with site.client() as client:
                versions.append(await client.put("counter", "v"))
            tokens.append(await lock_token(site))
    assert versions == sorted(set(versions)) and tokens == sorted(set(tokens))
    assert [await picture(site) for site in (rome, paris)] == before

    await rome.run("flotta table create drafts --replicas 1 && flotta put draft:1 hello --table drafts")
    await paris.follows("drafts")
    await rome.run("flotta table drop drafts --yes")
    name = await paris.keeps("drafts")
    assert "drafts" not in await paris.run("flotta table list")
    assert "`flotta mirror kept`" in await paris.run("flotta status || true")
    for command in reader.commands("Kept tables"):
        text, *expected = (line.replace("drafts.kept-10042", name) for line in (command.text, *command.expected))
        await reader.type(command._replace(text=text, expected=expected))
    await until(lambda: paris.cluster.leader.store.state().table_named("old-drafts").mirror is None)
    await paris.run("flotta put draft:2 again --table old-drafts")
