"""Every way into a cluster, called by every kind of caller, against `matrix.txt`. `pytest -s` prints the counts."""

from __future__ import annotations

import asyncio
import itertools
from collections import Counter
from collections.abc import Collection
from pathlib import Path

import pytest
from flotta_admin import console_paths
from flotta_runtime.web.server import STATUS_PATHS

from tests.integration.security.matrix_calls import DENIED, FAILED, OK, Outcome, Send, ways_to
from tests.integration.security.matrix_cluster import CALLERS, MatrixCluster, matrix_cluster
from tests.integration.security.matrix_discovery import kinds_in, routes_of
from tests.integration.security.matrix_grpc_requests import GrpcRequest, grpc_request
from tests.integration.security.matrix_http_requests import HttpRequest, http_request
from tests.integration.security.matrix_table import GRPC_SERVICES, Row, read_matrix


async def test_every_caller_gets_what_the_matrix_says(tmp_path: Path) -> None:
    rows, counts = read_matrix(), Counter[str]()
    assert {name for row in rows for name in row.allowed} == CALLERS.keys()
    async with matrix_cluster(tmp_path) as cluster:
        served, listed = discover(cluster, counts), {row.entry_point for row in rows}
        faults = [f"{service}: {name} needs a row in matrix.txt" for service, name in sorted(served - listed)]
        faults += [f"{service}: {name} has a row, but is not served" for service, name in sorted(listed - served)]
        rows = [row for row in rows if row.entry_point in served]
        await check_that_a_change_is_noticed(cluster)
        # Refusals first: what allowed requests begin may change data later.
        faults += await check_refused(cluster, rows, counts) + await check_allowed(cluster, rows, counts)
    counts.update(f"rows '{row.effect}'" for row in rows if row.allowed)
    print("\npermission matrix:", ", ".join(f"{count} {what}" for what, count in counts.items()))
    if faults:
        pytest.fail("\n".join(faults), pytrace=False)


def discover(cluster: MatrixCluster, counts: Counter[str]) -> set[tuple[str, str]]:
    served = set()
    for service, ports in cluster.ports.items():
        for port in ports:
            assert port.methods.keys() == cluster.registered.methods[port.number], "reflection shows what is served"
        for name, method in {name: method for port in ports for name, method in port.methods.items()}.items():
            kinds = kinds_in(method.input_type)
            served |= {(service, f"{name} {kind}".strip()) for kind in kinds or [""]}
            counts.update({"gRPC methods": 1, "request kinds": len(kinds)})
    called = {port.number for ports in cluster.ports.values() for port in ports}
    assert cluster.registered.methods.keys() == called, "every port is called"
    api, pages = cluster.registered.apps
    routes = {
        ("admin service", route)
        for route in routes_of(api, mounts=(console_paths.PATH,)) | routes_of(pages, console_paths.PATH)
    }
    routes |= {("probe port", f"GET {path}") for path in STATUS_PATHS}
    counts["HTTP routes"] = len(routes)
    return served | routes


async def request_for(cluster: MatrixCluster, row: Row, callers: Collection[str]) -> GrpcRequest | HttpRequest:
    """A request that is ready to be sent by these callers."""
    cluster.callers = callers
    if row.service in GRPC_SERVICES:
        request = await grpc_request(cluster, row, "write" if set(callers) == {"write"} else "admin")
    else:
        request = await http_request(cluster, row)
    await cluster.settle()
    return request


async def send_together(
    cluster: MatrixCluster, row: Row, request: GrpcRequest | HttpRequest, callers: Collection[str]
) -> dict[tuple[str, str], Outcome]:
    """By each way as each caller. All at once, which takes a fraction of the CPU time."""
    ways = ways_to(cluster, row)
    cells = list(itertools.product(ways, callers))
    outcomes = await asyncio.gather(*(ways[way](request, CALLERS[caller]) for way, caller in cells))
    return dict(zip(cells, outcomes, strict=True))


def fault(row: Row, way: str, caller: str, problem: str, outcome: Outcome) -> str:
    return f"{row.service}{way and f' ({way})'}: {row.name}, as {caller}: {problem} [{outcome.detail.strip()}]"


async def check_refused(cluster: MatrixCluster, rows: list[Row], counts: Counter[str]) -> list[str]:
    faults = []
    for row in rows:
        refused = [name for name in CALLERS if name not in row.allowed]
        if not refused:
            continue
        request = await request_for(cluster, row, CALLERS)
        before = await cluster.contents()
        outcomes = await send_together(cluster, row, request, refused)
        after = await cluster.contents()
        counts["refused calls"] += len(outcomes)
        if changed := [part for part in before | after if after.get(part) != before.get(part)]:
            faults.append(f"{row.service}: {row.name}, as a caller that must be refused: it changed {changed}")
        expected = {"filters": (DENIED, FAILED, OK), "-": (DENIED, FAILED)}.get(row.effect, (DENIED,))
        for (way, caller), outcome in outcomes.items():
            if outcome.verdict not in expected:
                faults.append(fault(row, way, caller, "it was not refused", outcome))
            elif row.effect in ("shows", "filters", "-") and request.secret in outcome.body:
                faults.append(fault(row, way, caller, "it showed the secret", outcome))
        await cluster.clean_up()
    return faults


async def check_that_a_change_is_noticed(cluster: MatrixCluster) -> None:
    """With a wrong row, by which one of the callers that must be refused writes."""
    row = Row("gateway", "kvdb.gateway.KvGateway/Put", frozenset({"admin"}), "changes")
    faults = await check_refused(cluster, [row], Counter())
    assert any("it changed ['rows of shard-0']" in text for text in faults), faults


def only_reads(row: Row) -> bool:
    """Whether one request serves all allowed callers."""
    if row.service in GRPC_SERVICES:
        return ("none" in row.allowed or row.effect in ("shows", "filters")) and not row.method.endswith("/Close")
    return row.method == "GET"


def covering_pairs(ways: list[tuple[str, Send]], callers: list[str]) -> list[tuple[tuple[str, Send], str]]:
    """Each way and each caller at least once. A request that is used up needs a preparation for every call."""
    return [(ways[n % len(ways)], callers[n % len(callers)]) for n in range(max(len(ways), len(callers)))]


async def check_allowed(cluster: MatrixCluster, rows: list[Row], counts: Counter[str]) -> list[str]:
    faults = []

    def judge(row: Row, way: str, caller: str, request: GrpcRequest | HttpRequest, outcome: Outcome) -> None:
        counts["allowed calls"] += 1
        if outcome.verdict not in ((OK, FAILED) if row.effect == "passes" else (OK,)):
            faults.append(fault(row, way, caller, "it was not served", outcome))
        elif row.effect in ("shows", "filters") and request.secret not in outcome.body:
            faults.append(fault(row, way, caller, "it did not show the secret", outcome))

    for row in rows:
        if not row.allowed:
            continue
        if only_reads(row):
            request = await request_for(cluster, row, row.allowed)
            for (way, caller), outcome in (await send_together(cluster, row, request, sorted(row.allowed))).items():
                judge(row, way, caller, request, outcome)
            await cluster.clean_up()
            continue
        for (way, send), caller in covering_pairs(list(ways_to(cluster, row).items()), sorted(row.allowed)):
            request = await request_for(cluster, row, [caller])
            before = await cluster.contents() if row.effect == "changes" else None
            outcome = await send(request, CALLERS[caller])
            judge(row, way, caller, request, outcome)
            if row.effect == "changes" and await cluster.contents() == before:
                faults.append(fault(row, way, caller, "it changed nothing", outcome))
            await cluster.clean_up()
    return faults
