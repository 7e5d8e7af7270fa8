"""Every way into a cluster, called by every kind of caller, against `matrix.txt`. `pytest -s` prints the counts."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

import pytest
from flotta_admin import console
from flotta_runtime.http import STATUS_PATHS
from matrix_calls import DENIED, FAILED, OK, Outcome, ways_to
from matrix_cluster import CALLERS, MatrixCluster, matrix_cluster
from matrix_discovery import kinds_in, routes_of
from matrix_grpc_requests import GrpcRequest, grpc_request
from matrix_http_requests import HttpRequest, http_request
from matrix_table import GRPC_SERVICES, Row, read_matrix


@pytest.mark.slow(60)
@pytest.mark.timeout(600)
async def test_every_caller_gets_what_the_matrix_says(tmp_path: Path) -> None:
    rows, counts = read_matrix(), Counter[str]()
    assert {name for row in rows for name in row.allowed} == CALLERS.keys()
    async with matrix_cluster(tmp_path) as cluster:
        served, listed = discover(cluster, counts), {row.entry_point for row in rows}
        faults = [f"{service}: {name} needs a row in matrix.txt" for service, name in sorted(served - listed)]
        faults += [f"{service}: {name} has a row, but is not served" for service, name in sorted(listed - served)]
        rows = [row for row in rows if row.entry_point in served]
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
    assert cluster.registered.methods.keys() == called | set(cluster.gateways[1].other_ports), "every port is called"
    api, pages = cluster.registered.apps
    routes = {
        ("admin service", route) for route in routes_of(api, mounts=(console.PATH,)) | routes_of(pages, console.PATH)
    }
    routes |= {("probe port", f"GET {path}") for path in STATUS_PATHS}
    counts["HTTP routes"] = len(routes)
    return served | routes


async def request_for(cluster: MatrixCluster, row: Row, caller: str) -> GrpcRequest | HttpRequest:
    if row.service in GRPC_SERVICES:
        return await grpc_request(cluster, row, "write" if caller == "write" else "admin")
    return await http_request(cluster, row)


def fault(row: Row, way: str, caller: str, problem: str, outcome: Outcome) -> str:
    return f"{row.service}{way and f' ({way})'}: {row.name}, as {caller}: {problem} [{outcome.detail.strip()}]"


async def check_refused(cluster: MatrixCluster, rows: list[Row], counts: Counter[str]) -> list[str]:
    faults = []
    for row in rows:
        refused = [caller for name, caller in CALLERS.items() if name not in row.allowed]
        if not refused:
            continue
        request = await request_for(cluster, row, "admin")
        await cluster.settle()
        before = await cluster.contents()
        expected = {"filters": (DENIED, FAILED, OK), "-": (DENIED, FAILED)}.get(row.effect, (DENIED,))
        for way, send in ways_to(cluster, row).items():
            for caller in refused:
                outcome = await send(request, caller)
                counts["refused calls"] += 1
                after = await cluster.contents()
                if changed := [part for part in before | after if after.get(part) != before.get(part)]:
                    faults.append(fault(row, way, caller.name, f"it changed {', '.join(changed)}", outcome))
                elif outcome.verdict not in expected:
                    faults.append(fault(row, way, caller.name, "it was not refused", outcome))
                elif row.effect in ("shows", "filters", "-") and request.secret in outcome.body:
                    faults.append(fault(row, way, caller.name, "it showed the secret", outcome))
                before = after
        await cluster.clean_up()
    return faults


async def check_allowed(cluster: MatrixCluster, rows: list[Row], counts: Counter[str]) -> list[str]:
    faults = []
    for row in rows:
        for way, send in ways_to(cluster, row).items():
            for caller in sorted(row.allowed):
                request = await request_for(cluster, row, caller)
                await cluster.settle()
                before = await cluster.contents() if row.effect == "changes" else None
                outcome = await send(request, CALLERS[caller])
                counts["allowed calls"] += 1
                if outcome.verdict not in ((OK, FAILED) if row.effect == "passes" else (OK,)):
                    faults.append(fault(row, way, caller, "it was not served", outcome))
                elif row.effect in ("shows", "filters") and request.secret not in outcome.body:
                    faults.append(fault(row, way, caller, "it did not show the secret", outcome))
                elif row.effect == "changes" and await cluster.contents() == before:
                    faults.append(fault(row, way, caller, "it changed nothing", outcome))
                await cluster.clean_up()
    return faults
