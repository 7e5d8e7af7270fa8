"""A real cluster for one test: processes, ports and folders of its own, driven by the script that `make up` uses."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import ssl
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import grpc.aio
from flotta.command_line.admin_api import AdminApi
from flotta_admin.bootstrap import bootstrap
from flotta_proto.flotta import storage_pb2, storage_pb2_grpc
from flotta_proto.kvdb import coordinator_pb2, coordinator_pb2_grpc, gateway_pb2, gateway_pb2_grpc
from flotta_runtime.rpc.grpcio_tls import open_channel
from flotta_runtime.tls.process_tls import Tls, TlsFiles, client_tls
from flotta_runtime.tls.ssl_contexts import client_ssl_context

from scripts.free_ports import free_base_port
from tests.harness import waiting
from tests.harness.network import certificates
from tests.harness.processes import process_pool

ROOT = Path(__file__).resolve().parents[3]
PROCESS_POOL: process_pool.ProcessPool | None = None
"""Where the members of clusters come from; None: each is started as operators start it."""
QUICK_PLANS = {"FLOTTA_TEST_COORDINATOR_PLAN_EVERY_MS": "100", "FLOTTA_TEST_STORAGE_DUTIES_MS": "100"}
"""Settings with which the steps of moves, splits and merges follow each other without long waits."""


class ProcessCluster:
    """Coordinators, nodes, gateways and admin as real processes under `folder`.

    Each process costs CPU to start and while it idles. A single coordinator also needs no election, so a test that
    kills none should ask for one.
    """

    def __init__(
        self,
        folder: Path,
        *,
        coordinators: int = 3,
        nodes: int = 3,
        shards: int = 4,
        gateways: int = 2,
        separable: bool = False,
        variables: Mapping[str, Mapping[str, str]] | None = None,
        tls: TlsFiles | None = None,
        settings: Mapping[str, str] | None = None,
        regatta: bool = False,
        base_port: int | None = None,
    ) -> None:
        base = base_port or free_base_port()
        self.coordinator_port, self.node_port = base, base + 4
        self.gateway_port, self.admin_port = base + 10, base + 14
        self.regatta_port = base + 13 if regatta else 0  # of the first of up to three gateways
        self.coordinators, self.nodes, self.gateways = coordinators, nodes, gateways
        self.shard_count = shards
        self.folder = folder
        # Each coordinator and node under a group id of its own, so that a firewall can identify senders. Needs root.
        self.separable = separable
        # Environment variables that one member alone is started with at first.
        self.variables = variables or {}
        self.gone: set[str] = set()  # nodes that a test stopped permanently
        self._killed: set[int] = set()  # pids, since the last command
        self.tls_files = tls
        self.tls = client_tls(tls)
        self.environment = {
            **os.environ,
            "N_COORDINATORS": str(coordinators),
            "N_NODES": str(nodes),
            "N_GATEWAYS": str(gateways),
            "NUM_SHARDS": str(shards),
            "RF": str(min(3, nodes)),
            "COORDINATOR_BASE_PORT": str(self.coordinator_port),
            "NODE_BASE_PORT": str(self.node_port),
            "GATEWAY_PORT": str(self.gateway_port),
            "REGATTA_PORT": str(self.regatta_port),
            "ADMIN_PORT": str(self.admin_port),
            "DATA_DIR": str(folder / "data"),
            "LOG_DIR": str(folder / "logs"),
            **(settings or {}),  # environment variables of every process
        }
        if tls is not None:
            named = {name.upper(): str(value) for name, value in certificates.settings(tls).items()}
            self.environment |= {f"FLOTTA_{name}": value for name, value in named.items()}
        self.environment.pop("KVDB_INTERNAL_GRPC_TOKEN", None)
        self.environment.pop("KVDB_ADMIN_SECURITY_API_KEY", None)

    # --- processes ---

    def group_id(self, name: str) -> int:
        """The group id a coordinator or node runs under in a separable cluster."""
        role, _, number = name.rpartition("-")
        return {"coordinator": 61_100, "node": 61_200}[role] + int(number)

    def port(self, name: str) -> int:
        """The gRPC port of a coordinator or node."""
        role, _, number = name.rpartition("-")
        return {"coordinator": self.coordinator_port, "node": self.node_port}[role] + int(number) - 1

    def backend_names(self) -> list[str]:
        return [f"coordinator-{n + 1}" for n in range(self.coordinators)] + [f"node-{n + 1}" for n in range(self.nodes)]

    async def start(self) -> None:
        if self.separable:
            # The first one makes the cluster's secrets, which the others then find.
            first, *others = self.backend_names()
            starting = [self.command("start", name, group=self.group_id(name)) for name in others]
            await self.command("start", first, group=self.group_id(first))
            await asyncio.gather(*starting)
        for name, variables in self.variables.items():
            await self.command("start", name, variables=variables)
        await self.command("start")

    async def command(self, *words: str, group: int | None = None, variables: Mapping[str, str] | None = None) -> str:
        await self._killed_have_exited()
        environment = {**self.environment, **(variables or {})}
        if PROCESS_POOL is not None and PROCESS_POOL.supports(environment):
            environment |= await asyncio.to_thread(PROCESS_POOL.variables)
            succeeded, output = await asyncio.to_thread(process_pool.run_script, words, environment, group)
        else:
            succeeded, output = await _run_script(words, environment, group)
        if not succeeded:
            raise RuntimeError(f"{words} failed:\n{output}\n{self.tails()}")
        return output

    def pid(self, name: str) -> int:
        return int((self.folder / "data" / "pids" / f"{name}.pid").read_text().split()[0])

    def alive(self, name: str) -> bool:
        """Whether the process that was started last under this name runs; another one under its pid is not it."""
        pid, born = (self.folder / "data" / "pids" / f"{name}.pid").read_text().split()
        try:
            fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        except (FileNotFoundError, ProcessLookupError):
            return False
        return fields[0] != "Z" and fields[19] == born

    def log(self, name: str) -> str:
        return (self.folder / "logs" / f"{name}.log").read_text(errors="replace")

    def kill(self, *names: str, by: signal.Signals = signal.SIGKILL) -> None:
        """The next `command` waits until they have exited."""
        for name in names:
            os.kill(self.pid(name), by)
            self._killed.add(self.pid(name))

    async def _killed_have_exited(self) -> None:
        """Until its last thread has exited, a killed process looks alive to the script, or holds its port and locks."""

        async def exited() -> bool:
            return not any(map(_has_threads, self._killed))

        await until(exited, f"the processes {sorted(self._killed)} have exited")
        self._killed.clear()

    async def end(self) -> None:
        """Kill all processes that still run, and delete their pid files."""
        for name in filter(self.alive, self.members()):
            with suppress(ProcessLookupError):  # it has just exited
                self.kill(name)
        await self.command("stop")

    def members(self) -> list[str]:
        return sorted(path.stem for path in (self.folder / "data" / "pids").glob("*.pid"))

    def tails(self) -> str:
        logs = sorted((self.folder / "logs").glob("*.log"))
        return "\n".join(f"==> {p.name}\n" + "\n".join(p.read_text().splitlines()[-8:]) for p in logs)

    # --- the admin API ---

    def admin_sync(self, method: str, path: str, body: object = None, timeout_s: float = 60) -> tuple[int, Any]:
        key = (self.folder / "data" / "admin-api-key").read_text().strip()
        scheme, context = ("http", None) if self.tls_files is None else ("https", https_context(self.tls_files))
        request = urllib.request.Request(
            f"{scheme}://127.0.0.1:{self.admin_port}{path}",
            method=method,
            data=body if body is None or isinstance(body, bytes) else json.dumps(body).encode(),
            headers={"X-Admin-Api-Key": key, "Content-Type": "application/json"},
        )
        try:
            with urllib.request.urlopen(request, timeout=timeout_s, context=context) as answer:
                return answer.status, json.load(answer)
        except urllib.error.HTTPError as refusal:
            with refusal:
                return refusal.code, json.load(refusal)

    async def admin(self, method: str, path: str, body: object = None) -> tuple[int, Any]:
        return await asyncio.to_thread(self.admin_sync, method, path, body)

    async def bootstrap(self) -> None:
        """Register the nodes and create the shards. With TLS the script does it, because it finds the certificates."""
        if self.tls_files is not None:
            await self.command("bootstrap")
            return
        key = (self.folder / "data" / "admin-api-key").read_text().strip()
        api = AdminApi(f"http://127.0.0.1:{self.admin_port}", key, 10_000, TlsFiles())
        nodes = {f"node-{n + 1}": f"127.0.0.1:{self.node_port + n}" for n in range(self.nodes)}
        factor = int(self.environment["RF"])
        timeout_s = max(60, self.shard_count)  # hundreds of column families take minutes to create
        await asyncio.to_thread(
            bootstrap,
            api,
            nodes,
            zone="",
            timeout_s=timeout_s,
            say=print,
            shards=self.shard_count,
            replication_factor=factor,
        )

    async def add_node(self) -> str:
        """Start one more storage node. It registers itself."""
        self.nodes += 1
        self.environment["N_NODES"] = str(self.nodes)
        name = f"node-{self.nodes}"
        await self.command("start", name)
        return name

    async def shards(self) -> dict[str, Any]:
        status, shards = await self.admin("GET", "/admin/shards")
        if status != 200:
            raise RuntimeError(f"/admin/shards answered {status}: {shards}")
        return {shard["shard_id"]: shard for shard in shards}

    async def map_version(self) -> int:
        async def asked() -> tuple[int] | None:
            status, body = await self.admin("GET", "/admin/cluster/shard-map/version")
            return (int(body["map_version"]),) if status == 200 else None  # the coordinators may be electing

        (version,) = await until(asked, "the coordinators report the map's version")
        return int(version)

    # --- gRPC ---

    def gateway_address(self, number: int = 1) -> str:
        return f"127.0.0.1:{self.gateway_port + number - 1}"

    async def coordinator_leader(self) -> str:
        """The id of the coordinator that leads, as the coordinators themselves say."""
        for n in range(self.coordinators):
            async with open_channel(self.tls, f"127.0.0.1:{self.coordinator_port + n}", ()) as channel:
                stub = coordinator_pb2_grpc.CoordinatorStub(channel)
                try:
                    answer = await stub.GetCoordinatorLeader(coordinator_pb2.GetCoordinatorLeaderRequest(), timeout=2)
                except grpc.aio.AioRpcError:
                    continue
                if answer.is_leader:
                    return answer.leader_id
        raise RuntimeError("no coordinator says it leads")

    def internal_token(self) -> str:
        return (self.folder / "data" / "internal-grpc-token").read_text().strip()

    async def digests(self) -> dict[str, dict[str, tuple[int, int, str]]]:
        """shard -> node -> (applied index, keys, content hash), read from every node itself."""
        token = self.internal_token()
        found: dict[str, dict[str, tuple[int, int, str]]] = {}
        for n in range(1, self.nodes + 1):
            if f"node-{n}" in self.gone:
                continue
            async with open_channel(self.tls, f"127.0.0.1:{self.node_port + n - 1}", ()) as channel:
                stub = storage_pb2_grpc.ShardsStub(channel)
                metadata = (("x-kvdb-internal-token", token),)
                answer = await stub.Digest(storage_pb2.DigestRequest(), timeout=30, metadata=metadata)
            for replica in answer.replicas:
                row = (replica.applied_index, replica.keys, replica.sha256.hex())
                found.setdefault(replica.shard_id, {})[f"node-{n}"] = row
        return found


def _has_threads(pid: int) -> bool:
    """The main thread of a process is a zombie before its other threads have exited."""
    try:
        state = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
        return state != "Z" or len(os.listdir(f"/proc/{pid}/task")) > 1
    except (FileNotFoundError, ProcessLookupError):
        return False


async def _run_script(words: Sequence[str], environment: Mapping[str, str], group: int | None) -> tuple[bool, str]:
    """Like `process_pool.run_script`, in a new interpreter."""
    process = await asyncio.create_subprocess_exec(
        *(*in_group(group), sys.executable, str(process_pool.SCRIPT), *words),
        env=environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    )
    output, _ = await asyncio.wait_for(process.communicate(), process_pool.SCRIPT_TIMEOUT_S)
    return process.returncode == 0, output.decode()


def in_group(group: int | None) -> list[str]:
    """What stands before a command that is to run under this group id. Given one itself, subprocess forks, and then
    gRPC's threads here may end the child before it is another program."""
    return [] if group is None else ["setpriv", f"--regid={group}", "--keep-groups"]


def https_context(files: TlsFiles) -> ssl.SSLContext:
    """For calls of the admin API, with the same files."""
    context = client_ssl_context(Path(files.ca_file).read_bytes() if files.ca_file else None)
    if files.cert_file is not None:
        context.load_cert_chain(files.cert_file, files.key_file)
    return context


async def until(check: Callable[[], Any], what: str, timeout_s: float = waiting.TIMEOUT_S) -> Any:
    """`waiting.until`, which also retries the errors of processes that are down or starting."""
    return await waiting.until(check, what, timeout_s, retry_on=(RuntimeError, OSError, grpc.aio.AioRpcError))


@asynccontextmanager
async def running(
    folder: Path,
    *,
    coordinators: int = 3,
    nodes: int = 3,
    shards: int = 4,
    gateways: int = 2,
    separable: bool = False,
    variables: Mapping[str, Mapping[str, str]] | None = None,
    tls: TlsFiles | None = None,
    settings: Mapping[str, str] | None = None,
    regatta: bool = False,
) -> AsyncIterator[ProcessCluster]:
    """A bootstrapped cluster; every process it started is killed at the end. To stop them well is for tests of that: it
    takes seconds, in which those that go last look for others to hand over to."""
    cluster = ProcessCluster(
        folder,
        coordinators=coordinators,
        nodes=nodes,
        shards=shards,
        gateways=gateways,
        separable=separable,
        variables=variables,
        tls=tls,
        settings=settings,
        regatta=regatta,
    )
    try:
        await cluster.start()
        await cluster.bootstrap()
        yield cluster
    except BaseException:
        print(cluster.tails())
        raise
    finally:
        await cluster.end()


async def replicas_equal(cluster: ProcessCluster) -> dict[str, dict[str, tuple[int, int, str]]]:
    """Once nothing is written: every shard has three replicas with one content and one index."""

    async def equal() -> dict[str, Any] | None:
        digests = await cluster.digests()
        whole = all(len(by_node) == 3 and len(set(by_node.values())) == 1 for by_node in digests.values())
        return digests if whole and len(digests) == cluster.shard_count else None

    found: dict[str, Any] = await until(equal, "all replicas of every shard are equal, content and index")
    return found


async def check_agrees(cluster: ProcessCluster, timeout_s: float = waiting.TIMEOUT_S) -> None:
    """Once nothing is written: `flotta check` has compared all replicas, with their request ids and indexes."""

    async def agrees() -> bool:
        status, checked = await asyncio.to_thread(cluster.admin_sync, "GET", "/admin/check", timeout_s=timeout_s)
        states = {shard["state"] for shard in checked["shards"]} if status == 200 else set()
        assert "DIFFER" not in states, checked
        return states == {"AGREE"}

    await until(agrees, "the replicas of every shard agree", timeout_s)


async def start_is_refused(cluster: ProcessCluster, name: str) -> str:
    """Why a member cannot start, as it wrote before it ended."""
    before = len(cluster.log(name))
    try:
        await cluster.command("start", name)  # waits for the port only, which is bound before the data is opened
    except RuntimeError as error:
        if "ended during start" not in str(error):
            raise

    async def ended() -> bool:
        return not cluster.alive(name)

    await until(ended, f"{name} does not start")
    written = cluster.log(name)[before:].splitlines(keepends=True)
    return "".join(line for line in written if '"level": "info"' not in line)


async def operation_ends(cluster: ProcessCluster, answer: tuple[int, Any], timeout_s: float = 120) -> dict[str, Any]:
    """The operation that an answer of the admin API announced, once it no longer runs."""
    status, body = answer
    assert status == 200, body
    number = body["operation"]["id"]

    async def ended_operation() -> Any:
        status, now = await cluster.admin("GET", f"/admin/ops/{number}")
        if status != 200 or now["status"] == "RUNNING":
            raise RuntimeError(now)  # so that a timeout shows the operation's progress
        return now

    operation: dict[str, Any] = await until(ended_operation, f"operation {number} ends", timeout_s)
    print(f"{operation['text']}: {operation['status']}, {operation['outcome']}")
    return operation


class Client:
    """The smallest gateway client: one key/value call each, with the reply's code."""

    def __init__(self, address: str, tls: Tls | None = None) -> None:
        options = (("grpc.initial_reconnect_backoff_ms", 50), ("grpc.max_reconnect_backoff_ms", 200))
        self.channel = open_channel(tls, address, options)
        self.stub = gateway_pb2_grpc.KvGatewayStub(self.channel)

    async def put(self, key: bytes, value: bytes, timeout: float = 30, ttl_ms: int = 0) -> gateway_pb2.PutResponse:
        options = gateway_pb2.WriteOptions(ttl_ms=ttl_ms)
        return await self.stub.Put(gateway_pb2.PutRequest(key=key, value=value, options=options), timeout=timeout)

    async def get(self, key: bytes, timeout: float = 30) -> gateway_pb2.GetResponse:
        options = gateway_pb2.ReadOptions(consistency=gateway_pb2.STRONG)
        return await self.stub.Get(gateway_pb2.GetRequest(key=key, options=options), timeout=timeout)

    async def close(self) -> None:
        await self.channel.close()
