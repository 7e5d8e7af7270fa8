"""docs/mirrors.md works as it is written, on two clusters: its commands, and the settings that it shows.

`rome$` and `paris$` say on which cluster a command runs.
"""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, NamedTuple

import forks
import pytest
from certificates import Authority
from cheap_services import rare_timers, small_log_segments  # noqa: F401 - fixtures
from documented import check_output, in_a_shell
from flotta_gateway.settings import GatewaySettings
from flotta_runtime.config.settings_load import load_settings
from whole_cluster import KEY, WholeCluster, running, until

PAGE = Path(__file__).resolve().parents[3] / "docs" / "mirrors.md"
ROME = "rome1:7000,rome2:7000"


class Command(NamedTuple):
    section: str
    site: str
    text: str
    expected: list[str]


def commands_of(page: str) -> list[Command]:
    found: list[Command] = []
    for section in page.split("\n## ")[1:]:
        for block in re.findall(r"^( *)```console\n(.*?)^ *```", section, re.MULTILINE | re.DOTALL):
            for line in (line.removeprefix(block[0]) for line in block[1].splitlines()):
                if begin := re.match(r"(rome|paris)\$ (.*)", line):
                    found.append(Command(section.partition("\n")[0], begin[1], begin[2], []))
                else:
                    found[-1].expected.append(line)
    return found


def mirror_settings(page: str, folder: Path, source: str) -> dict[str, Any]:
    """Those of the command that the page shows, with the addresses and files of this test."""
    (block,) = re.findall(r"^ *```sh\n(.*?)^ *```", page, re.MULTILINE | re.DOTALL)
    shown = (
        block.replace("\\\n", " ")
        .replace("$all", "127.0.0.1:9001")
        .replace(ROME, source)
        .replace("/etc/flotta", str(folder))
    )
    name, *words = shlex.split(shown)
    assert name == "flotta-gateway"
    settings = load_settings(GatewaySettings, words, {"FLOTTA_INTERNAL_TOKEN": "token"})
    return {name: getattr(settings, name) for name in settings.model_fields_set if name.startswith("mirror_")}


class Site:
    """`variables`: of the command line there."""

    def __init__(self, cluster: WholeCluster, folder: Path, variables: dict[str, str]) -> None:
        self.cluster = cluster
        self.variables = variables
        self._folder = folder

    @property
    def address(self) -> str:
        assert self.cluster.gateway is not None
        return f"localhost:{self.cluster.gateway.port}"

    async def restart(self, **settings: Any) -> None:
        """Start the gateway anew, with other settings."""
        await self.cluster.stop_gateway()
        self.cluster.of_gateway = settings
        await self.cluster.start_gateway()

    async def run(self, command: str) -> str:
        clean = {name: value for name, value in os.environ.items() if not name.startswith(("FLOTTA_", "KVDB_"))}
        environ = clean | {
            "PATH": forks.path(),
            "FLOTTA_GATEWAY": self.address,
            "FLOTTA_COORDINATORS": self.cluster.coordinator,
            "FLOTTA_ADMIN": f"http://127.0.0.1:{self.cluster.admin.port}",
            "FLOTTA_ADMIN_API_KEY": KEY,
            "XDG_CONFIG_HOME": str(self._folder),
            "COLUMNS": "200",
            **self.variables,
        }
        ended = await in_a_shell(command, environ, self._folder)
        assert ended.code == 0, f"$ {command}\n{ended.output}{ended.errors}"
        return ended.output

    async def follows(self, *names: str) -> None:
        """Return once these mirrors have all rows."""

        async def is_whole() -> bool:
            found = {one["name"]: one for one in (await self.cluster.web.get("/admin/mirrors")).json()}
            return all(name in found and found[name]["whole"] and not found[name]["lag_ms"] for name in names)

        await until(is_whole)


@pytest.fixture
async def sites(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[dict[str, Site]]:
    monkeypatch.setattr("flotta_gateway.mirrors.mirrors.ROUND_MS", 1_000)
    authority = Authority(tmp_path)
    authority.cert.rename(tmp_path / "rome-ca.pem")
    authority.cert.symlink_to(tmp_path / "rome-ca.pem")
    pair = authority.sign("rome")
    tls = {"tls_cert_file": pair.cert, "tls_key_file": pair.key}
    trusted = {"FLOTTA_TLS_CA_FILE": str(authority.cert)}
    async with (
        running(tmp_path / "r", nodes=1, backup_dir=None, of_gateway=tls) as rome,
        running(tmp_path / "p", nodes=1, backup_dir=None) as paris,
    ):
        await rome.create(2, 1)
        yield {"rome": Site(rome, tmp_path, trusted), "paris": Site(paris, tmp_path, {})}


async def operator_token(site: Site) -> str:
    token = await site.run("flotta credential create operator")
    await site.run("flotta credential grant operator admin --all-tables")
    return token.strip()


@pytest.mark.slow(20)
@pytest.mark.timeout(240)
async def test_the_page_works_as_it_is_written(sites: dict[str, Site], tmp_path: Path) -> None:
    page = PAGE.read_text("utf-8")
    rome, paris = sites["rome"], sites["paris"]
    tls, source, reached = rome.cluster.of_gateway, "", ""
    await rome.run("flotta table create orders --replicas 1 && flotta put order:7 paid --table orders")
    rome.variables["FLOTTA_TOKEN"] = await operator_token(rome)
    for section, site, text, expected in commands_of(page):
        if text == "flotta mirror" and not source:
            source = rome.address
            await paris.restart(**mirror_settings(page, tmp_path, source))
            await paris.follows("default", "orders")
        if section != reached and section == "A site is lost":
            await rome.cluster.stop_gateway()
        if section != reached and section == "Coming back":
            await paris.restart()
            await rome.restart(**tls)
        reached = section
        told = await sites[site].run(text)
        lines = [" ".join(line.replace(ROME, source).split()) for line in expected]
        check_output(text, lines, "\n".join(" ".join(line.split()) for line in told.splitlines()))
    assert reached == "Coming back"
    assert "needs a token" in await paris.run("! flotta get order:7 --table orders 2>&1"), "the steps close Paris"

    await rome.restart(**tls, mirror_source=(paris.address,), mirror_token=await operator_token(paris))
    await rome.follows("orders")
    assert await rome.run("flotta get order:7 --table orders") == "paid\n"
