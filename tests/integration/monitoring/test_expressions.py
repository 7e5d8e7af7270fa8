"""Each expression of the alerts and of the dashboard names metrics and labels that a running cluster has.

A real Prometheus scrapes a small cluster with the alerts loaded, and evaluates the dashboard. It listens on loopback.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any, Final

import pytest
import yaml
from flotta import IndexField

from tests.harness.cluster.whole_cluster import WholeCluster, running
from tests.harness.waiting import until
from tests.integration.monitoring.prometheus_server import ports_of, scraping

ROOT: Final = Path(__file__).resolve().parents[3]
RULES: Final = ROOT / "deploy" / "prometheus" / "flotta.yml"
DASHBOARD: Final = ROOT / "deploy" / "grafana" / "flotta.json"
TARGET_LABELS: Final = {"namespace": "shop", "flotta_cluster": "flotta"}
SELECTOR: Final = re.compile(r"\b(up(?=\{)|(?:flotta|process)_(?!cluster\b)\w+)(\{[^}]*\})?")
LABEL: Final = re.compile(r"(\w+)\s*(?:=~|!~|!=|=)")
GROUPED: Final = re.compile(r"\bby \(([^)]*)\)")
LISTED: Final = re.compile(r"^\| `(\w+)` \| \w+ \| (.*?) \|", re.MULTILINE)


def of_alerts() -> list[str]:
    return [rule["expr"] for group in yaml.safe_load(RULES.read_text("utf-8"))["groups"] for rule in group["rules"]]


def of_dashboard() -> list[str]:
    dashboard = json.loads(DASHBOARD.read_text("utf-8"))
    found = [target["expr"] for panel in dashboard["panels"] for target in panel.get("targets", ())]
    values = {"$__rate_interval": "1m", "$namespace": "shop", "$cluster": "flotta"}
    return [re.sub(r"\$\w+", lambda variable: values[variable[0]], expression) for expression in found]


def listed_labels() -> dict[str, set[str]]:
    """The labels of each metric in the manual, for metrics that have no samples in a healthy cluster."""
    rows = LISTED.findall((ROOT / "docs/reference/metrics.md").read_text("utf-8"))
    return {name: set(re.findall(r"`(\w+)`", labels)) for name, labels in rows}


def config_for(cluster: WholeCluster) -> dict[str, Any]:
    targets = [f"127.0.0.1:{port}" for port in ports_of(cluster)]
    job = {"job_name": "flotta", "static_configs": [{"targets": targets, "labels": TARGET_LABELS}]}
    return {"rule_files": [str(RULES)], "scrape_configs": [job]}


def selectors(expression: str) -> Iterator[tuple[str, str, set[str]]]:
    """Each selector: its metric, the whole of it, and the labels that it names."""
    for name, labels in SELECTOR.findall(expression):
        yield name, name + labels, set(LABEL.findall(re.sub(r'"[^"]*"', "", labels)))


def test_every_panel_shows_only_the_selected_cluster_and_explains_an_empty_result() -> None:
    for expression in of_dashboard():
        assert all(labels >= set(TARGET_LABELS) for _, _, labels in selectors(expression)), expression
    panels = [panel for panel in json.loads(DASHBOARD.read_text("utf-8"))["panels"] if panel["type"] != "row"]
    assert len({panel["id"] for panel in panels}) == len(panels)
    assert [panel["title"] for panel in panels if not panel["fieldConfig"]["defaults"].get("noValue")] == []


@pytest.mark.system
async def test_metrics_and_labels_exist_in_a_running_cluster(tmp_path: Path) -> None:
    listed = listed_labels()
    async with running(tmp_path, nodes=1, backup_dir=None) as cluster:
        await cluster.create(2, 1)
        async with scraping(tmp_path, config_for(cluster)) as prometheus:
            await cluster.client.put("key", "value")
            assert await cluster.client.get("key") is not None

            async def is_rated() -> bool:
                """Whether there are two scrapes after the requests."""
                return bool(await prometheus.value('rate(flotta_gateway_requests_total{code="OK"}[1m])'))

            async def are_all_scraped() -> bool:
                """Each target has its own schedule, and a scrape may time out."""
                scraped = await prometheus.value("up == 1 and sum_over_time(up[1m]) >= 2")
                return len(scraped) == len(ports_of(cluster))

            await until(is_rated)
            await until(are_all_scraped)
            # A scrape that times out leaves a gap.
            shards = await until(partial(prometheus.value, "max(flotta_coordinator_shards)"))
            nodes = await until(partial(prometheus.value, 'max(flotta_coordinator_nodes{status="ALIVE"})'))
            assert [found["value"][1] for found in (*shards, *nodes)] == ["2", "1"]
            served = set(await prometheus.get("/api/v1/metadata"))
            dashboard = of_dashboard()
            for expression in [*of_alerts(), *dashboard]:
                known, all_there = {"le"}, True
                for name, selector, labels in selectors(expression):
                    series = await prometheus.series(name)
                    there = set[str]().union(*series) if series else listed.get(name, set()) | {"instance", "job"}
                    there |= {*TARGET_LABELS, "exported_service"}  # the Prometheus Operator's name for `service`
                    is_served = bool(series) or name in served
                    assert is_served or name.removesuffix("_bucket") in served, f"{name} in {expression}"
                    assert labels <= there, f"{selector} in {expression}"
                    known |= there
                    all_there = all_there and bool(await prometheus.series(selector))
                grouped = {label.strip() for labels in GROUPED.findall(expression) for label in labels.split(",")}
                assert grouped <= known or "ALERTS" in expression, expression
                if expression in dashboard and all_there and "ALERTS{" not in expression:
                    await until(partial(prometheus.value, expression))  # a scrape that times out leaves a gap
            groups = (await prometheus.get("/api/v1/rules"))["groups"]
            assert [rule["lastError"] for group in groups for rule in group["rules"] if "lastError" in rule] == []


@pytest.mark.system
async def test_latency_panels_show_the_calls_of_the_sdk_without_long_polls(tmp_path: Path) -> None:
    panels = {panel["title"]: panel for panel in json.loads(DASHBOARD.read_text("utf-8"))["panels"]}
    async with running(tmp_path, nodes=1, backup_dir=None) as cluster:
        await cluster.create(1, 1)
        client = cluster.client
        await client.create_table("queues", shards=1, replicas=1, tags=True)
        await client.put("sale", '{"cents": 1}')
        await client.create_index("by_cents", [IndexField("cents", "int")])
        assert len([entry async for entry in client.index("by_cents").scan()]) == 1
        assert len([entry async for entry in client.scan()]) == 1
        queue = client.queue("mail")
        await queue.put("hello")
        async with queue.consume() as consumer:
            assert len(await consumer.take(1)) == 1
        async with scraping(tmp_path, config_for(cluster)) as prometheus:

            async def methods_in(title: str) -> set[str]:
                ((_, selector, _),) = selectors(panels[title]["targets"][0]["expr"])
                used = re.sub(r"\$\w+", ".+", selector) + " > 0"
                series = await until(partial(prometheus.value, used))  # a scrape that times out leaves a gap
                return {sample["metric"]["method"].rpartition(".")[2] for sample in series}

            assert await methods_in("Transaction and job latency, p99") == {"Transactions/Commit"}
            assert await methods_in("Query latency, p99") == {"IndexQueries/Query"}
            assert "Kv/Scan" in await methods_in("Scan latency, p99")
