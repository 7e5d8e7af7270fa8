"""A real Prometheus on loopback, which scrapes a cluster in this process."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import httpx
import yaml

from scripts.free_ports import free_address
from tests.harness.cluster.whole_cluster import WholeCluster
from tests.harness.waiting import until


class Prometheus:
    def __init__(self, web: httpx.AsyncClient) -> None:
        self._web = web

    async def get(self, path: str, **query: str) -> Any:
        response = await self._web.get(path, params=query)
        assert response.status_code == 200, f"{query}: {response.text}"
        return response.json()["data"]

    async def value(self, expression: str) -> list[Any]:
        return list((await self.get("/api/v1/query", query=expression))["result"])

    async def series(self, selector: str) -> list[dict[str, str]]:
        return list(await self.get("/api/v1/series", **{"match[]": selector}))


@asynccontextmanager
async def scraping(folder: Path, config: Mapping[str, Any]) -> AsyncIterator[Prometheus]:
    """Yields once every target of `config` is up."""
    targets = sum(len(group["targets"]) for job in config["scrape_configs"] for group in job["static_configs"])
    config = {"global": {"scrape_interval": "1s", "evaluation_interval": "1s"}, **config}
    (folder / "prometheus.yml").write_text(yaml.safe_dump(config))
    address = free_address()
    with (folder / "prometheus.log").open("wb") as log:
        process = await asyncio.create_subprocess_exec(
            "prometheus",
            f"--config.file={folder / 'prometheus.yml'}",
            f"--storage.tsdb.path={folder / 'prometheus'}",
            f"--web.listen-address={address}",
            stdout=log,
            stderr=log,
        )
    try:
        async with httpx.AsyncClient(base_url=f"http://{address}", trust_env=False, timeout=30) as web:

            async def scrapes() -> bool:
                assert process.returncode is None, (folder / "prometheus.log").read_text()
                try:
                    found = (await web.get("/api/v1/query", params={"query": "count(up == 1)"})).json()["data"]
                except (httpx.TransportError, ValueError, KeyError):
                    return False
                return bool(found["result"]) and found["result"][0]["value"][1] == str(targets)

            await until(scrapes)
            yield Prometheus(web)
    finally:
        if process.returncode is None:
            process.terminate()
        await process.wait()


def ports_of(cluster: WholeCluster) -> list[int]:
    assert cluster.leader is not None and cluster.gateway is not None
    return [
        cluster.leader.http_port,
        *(node.http_port for node in cluster.nodes.values()),
        cluster.gateway.http_port,
        cluster.admin.port,
    ]
