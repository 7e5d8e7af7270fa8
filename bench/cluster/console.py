"""Load time and size of the console's first page, for a cluster of 10,000 tables and 20,000 shards.

    python -m bench console [--tables 10000] [--shards-per-table 2]

A real admin service runs in one process. In another one, a coordinator answers from a map that is made once, so the
results exclude the time a real coordinator takes to build its answer after a change. CPU times are those of the admin
service, and are valid even on a busy machine.
"""

from __future__ import annotations

import asyncio
import gzip
import os
import re
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import contextmanager, suppress
from statistics import median
from typing import Any

import httpx
from flotta_cluster.hashing import DEFAULT_TABLE, shard_name
from flotta_proto.flotta import cluster_pb2, cluster_pb2_grpc, gateways_pb2, gateways_pb2_grpc, operator_pb2
from flotta_proto.flotta.operator_pb2_grpc import OperatorServicer, add_OperatorServicer_to_server
from flotta_proto.kvdb import coordinator_pb2 as pb
from flotta_proto.kvdb import coordinator_pb2_grpc
from flotta_runtime.rpc.server import GrpcService, build_server

from bench import ROOT
from bench.commands import command_parser
from bench.harness.machine import cpu_s
from scripts.free_ports import free_base_port

NODES = 12
REPLICAS = 3
TOKEN = "internal-token"
KEY = "admin-key"
LOOKS = 20
IDLE_S = 10
TYPING_S = 1
FIRST_MS_MAX = 30_000


def made_map(tables: int, shards: int) -> pb.ClusterState:
    """A healthy cluster. The table `default` has as many shards as the others."""
    state = pb.ClusterState(map_version=1, cluster_id="bench")
    names = [f"node-{number}" for number in range(1, NODES + 1)]
    for number, name in enumerate(names, 1):
        detail = pb.NodeDetail(node_num=number, placeable=True, store_id=f"{number:032}")
        record = pb.NodeRecord(node_id=name, address=f"10.0.0.{number}:7000", zone="a", status=pb.ALIVE, detail=detail)
        state.nodes[name].CopyFrom(record)
    state.partitioning.num_shards, state.partitioning.replication_factor = shards, REPLICAS
    group = 0
    for table in range(tables):
        table_id = f"t{table}" if table else DEFAULT_TABLE
        if table:
            name = f"orders of customer {table}"
            state.tables.add(table_id=table_id, name=name, num_shards=shards, replication_factor=REPLICAS)
        for index in range(shards):
            group += 1
            holders = [(group + step) % NODES for step in range(REPLICAS)]
            members = [pb.ReplicaRef(node_id=names[one], replica_id=(one + 1) << 32 | group) for one in holders]
            shard_id = shard_name(table_id, index)
            state.shards[shard_id].CopyFrom(
                pb.ShardRecord(
                    shard_id=shard_id,
                    epoch=1,
                    replicas=[one.node_id for one in members],
                    leader=members[0].node_id,
                    config_state=pb.STABLE,
                    detail=pb.ShardDetail(
                        group_id=group,
                        table=table_id,
                        shard_index=index,
                        shard_count=shards,
                        phase=pb.ShardDetail.ACTIVE,
                        birth=members,
                        members=members,
                        leader_term=3,
                        conf_index=4,
                    ),
                )
            )
    return state


class Coordinator(
    coordinator_pb2_grpc.CoordinatorServicer,
    cluster_pb2_grpc.ClusterServicer,
    gateways_pb2_grpc.GatewaysServicer,
    OperatorServicer,
):
    """The only coordinator. `SetNodeStatus` changes only the version of the map, so watchers get a node as it was."""

    def __init__(self, state: pb.ClusterState) -> None:
        self.state = state

    async def GetShardMap(self, request: pb.GetShardMapRequest, context: Any) -> pb.GetShardMapResponse:
        if self.state.map_version <= request.if_version_gt:
            return pb.GetShardMapResponse(not_modified=True)
        if not request.all_tables:
            small = pb.ClusterState(map_version=self.state.map_version, cluster_id="bench", nodes=self.state.nodes)
            return pb.GetShardMapResponse(state=small)
        return pb.GetShardMapResponse(state=self.state)

    async def WatchShardMap(self, request: pb.WatchShardMapRequest, context: Any) -> AsyncIterator[pb.ShardMapDelta]:
        node, versions = self.state.nodes["node-1"], (request.from_version, self.state.map_version)
        yield pb.ShardMapDelta(
            previous_map_version=versions[0], new_map_version=versions[1], changed_nodes=[node.node_id], nodes=[node]
        )

    async def GetCoordinatorLeader(self, request: Any, context: Any) -> pb.GetCoordinatorLeaderResponse:
        return pb.GetCoordinatorLeaderResponse(is_leader=True, leader_id="c-1", term=3, cluster_id="bench")

    async def ListNodes(self, request: Any, context: Any) -> pb.ListNodesResponse:
        return pb.ListNodesResponse(nodes=self.state.nodes.values())

    async def SetNodeStatus(self, request: Any, context: Any) -> pb.SetNodeStatusResponse:
        self.state.map_version += 1
        return pb.SetNodeStatusResponse(success=True, map_version=self.state.map_version)

    async def ListNotes(self, request: Any, context: Any) -> cluster_pb2.ListNotesResponse:
        return cluster_pb2.ListNotesResponse()

    async def ListDecisions(self, request: Any, context: Any) -> cluster_pb2.ListDecisionsResponse:
        reason = "node-3 leads fewer shards than the others"
        one = cluster_pb2.Decision(time_ms=1_700_000_000_000, kind="shard-leader", subject="shard-0", reason=reason)
        return cluster_pb2.ListDecisionsResponse(decisions=[one] * 8)

    async def List(self, request: Any, context: Any) -> gateways_pb2.GatewayList:
        return gateways_pb2.GatewayList()

    async def AnnounceAdmin(self, request: Any, context: Any) -> gateways_pb2.AnnounceAdminResponse:
        return gateways_pb2.AnnounceAdminResponse()

    async def ListJobs(self, request: Any, context: Any) -> operator_pb2.ListJobsResponse:
        return operator_pb2.ListJobsResponse()


async def coordinate(port: int, tables: int, shards: int) -> None:
    """Run the coordinator until the process is ended."""
    serving = Coordinator(made_map(tables, shards))  # type: ignore[abstract]
    services: list[GrpcService] = [
        (coordinator_pb2_grpc.add_CoordinatorServicer_to_server, serving, "kvdb.coordinator.Coordinator"),
        (cluster_pb2_grpc.add_ClusterServicer_to_server, serving, "flotta.cluster.v1.Cluster"),
        (gateways_pb2_grpc.add_GatewaysServicer_to_server, serving, "flotta.cluster.v1.Gateways"),
        (add_OperatorServicer_to_server, serving, "flotta.cluster.v1.Operator"),
    ]
    await build_server(services, listen=f"127.0.0.1:{port}", token=TOKEN).start()
    await asyncio.Event().wait()


@contextmanager
def process(module: str, *arguments: str, **environ: str) -> Iterator[int]:
    """The id of a process that runs the module."""
    started = subprocess.Popen(
        [sys.executable, "-m", module, *arguments], cwd=ROOT, env=os.environ | environ, stdout=subprocess.DEVNULL
    )
    try:
        yield started.pid
    finally:
        started.terminate()
        started.wait()


class Viewer:
    """A signed-in user, and the admin service's process."""

    def __init__(self, address: str, pid: int) -> None:
        self.web = httpx.Client(base_url=address, timeout=60, trust_env=False)
        self._pid = pid

    def ready(self) -> None:
        for _ in range(600):
            with suppress(httpx.TransportError):  # it does not listen yet
                if self.web.get("/readyz").status_code == 200:
                    return
            time.sleep(0.1)
        raise RuntimeError("the admin service does not become ready")

    def sign_in(self) -> None:
        """As people do, who see the form and type the key."""
        self.look("sign-in")
        time.sleep(TYPING_S)
        headers = {"sec-fetch-site": "same-origin"}
        answer = self.web.post("/console/sign-in", data={"secret": KEY}, headers=headers)
        if answer.status_code != 303:
            raise RuntimeError(f"signing in failed: {answer.text}")

    def look(self, path: str = "", **headers: str) -> tuple[httpx.Response, float, float]:
        """The page, and how many milliseconds passed: on the clock, and of the admin service's CPU."""
        cpu_before, began = cpu_s(self._pid), time.perf_counter()
        page = self.web.get(f"/console/{path}", headers=headers)
        return page, (time.perf_counter() - began) * 1000, (cpu_s(self._pid) - cpu_before) * 1000


def weight(viewer: Viewer, page: httpx.Response) -> int:
    """Compressed bytes of the page and of all files that it names."""
    files = {name.partition("?")[0] for name in re.findall(r'(?:src|href)="(static/[^"]+)"', page.text)}
    contents = [page.content, *(viewer.look(name)[0].content for name in files)]
    return sum(len(gzip.compress(one, 6)) for one in contents)


def measure(viewer: Viewer, pid: int) -> None:
    before = cpu_s(pid)
    time.sleep(IDLE_S)
    print(f"no page open: {(cpu_s(pid) - before) / IDLE_S * 100:.2f} % of a core")
    viewer.sign_in()
    page, ms, cpu_ms = viewer.look()
    total_ms, total_cpu_ms, tries = ms, cpu_ms, 1
    while "No problems" not in page.text:  # the map is still being read, or a busy coordinator has not answered
        if total_ms > FIRST_MS_MAX:
            raise RuntimeError(f"the first page is not about a healthy cluster: {page.text[:3000]}")
        page, more_ms, more_cpu_ms = viewer.look()
        total_ms, total_cpu_ms, tries = total_ms + more_ms, total_cpu_ms + more_cpu_ms, tries + 1
    print(f"first page: {ms:.0f} ms; with the cluster: {total_ms:.0f} ms, {total_cpu_ms:.0f} ms CPU, {tries} tries")
    for name, headers in (("next looks", {}), ("refreshes without news", {"if-none-match": page.headers["etag"]})):
        found = []
        for _ in range(LOOKS):
            time.sleep(0.3)
            found.append(viewer.look(**headers)[1:])
        cpu = sum(one[1] for one in found) / LOOKS
        print(
            f"{name}: {median(one[0] for one in found):.1f} ms, at most {max(found)[0]:.0f} ms; {cpu:.1f} ms CPU each"
        )
    status = {"headers": {"x-admin-api-key": KEY}, "content": "ALIVE"}
    viewer.web.post("/admin/nodes/node-1/status", **status).raise_for_status()  # type: ignore[arg-type]
    _, ms, cpu_ms = viewer.look()
    print(f"look after a change of the map: {ms:.0f} ms, of which {cpu_ms:.0f} ms CPU")
    print(f"weight of the page with all files, compressed: {weight(viewer, page) / 1000:.1f} KB")


def main(words: Sequence[str]) -> None:
    parser = command_parser(__name__, __doc__)
    parser.add_argument("--tables", type=int, default=10_000)
    parser.add_argument("--shards-per-table", type=int, default=2)
    given = parser.parse_args(words)
    port = free_base_port()
    sizes = (str(given.tables), str(given.shards_per_table))
    environ = {
        "FLOTTA_ADMIN_LISTEN": f"127.0.0.1:{port + 1}",
        "FLOTTA_ADMIN_COORDINATORS": f"127.0.0.1:{port}",
        "FLOTTA_ADMIN_API_KEY": KEY,
        "FLOTTA_INTERNAL_TOKEN": TOKEN,
        "FLOTTA_ADMIN_LOG_LEVEL": "warning",
    }
    with process(__name__, str(port), *sizes), process("flotta_admin", **environ) as admin:
        viewer = Viewer(f"http://127.0.0.1:{port + 1}", admin)
        viewer.ready()
        measure(viewer, admin)


if __name__ == "__main__":  # the coordinator that `main` starts
    asyncio.run(coordinate(*map(int, sys.argv[1:])))
