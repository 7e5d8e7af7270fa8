"""The cluster of the permission matrix, in this process: its callers, its data, and what requests need to succeed."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import AsyncIterator, Collection
from contextlib import AsyncExitStack, asynccontextmanager, closing
from pathlib import Path
from typing import Any, NamedTuple
from unittest import mock

import grpc.aio
import httpx
from flotta_admin import callers as admin_callers
from flotta_admin.service import AdminService
from flotta_cluster.features import FLOOR_RELEASE
from flotta_cluster.hashing import shard_name
from flotta_cluster.queue_rows import QueueKeys
from flotta_cluster.tables.namespaces import LOCK_NAMESPACE
from flotta_coordinator.core.state import OUTSIDE, ClusterState, Operation, OperationKind, OperationStatus
from flotta_gateway.app import Gateway
from flotta_proto.flotta.queues_pb2 import Marker
from flotta_proto.flotta.storage_pb2 import ReplicaDigest
from flotta_runtime.security.credentials import digest_of
from flotta_runtime.security.method_access import CHECKS_CREDENTIALS, TOKEN_HEADER
from flotta_storage.app import StorageNode
from flotta_storage.replicas.digest import digest
from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message_factory import GetMessageClass

from tests.harness.cluster import cheap_admin
from tests.harness.cluster.whole_cluster import ANY, KEY, SHARED, WholeCluster, running
from tests.harness.waiting import until
from tests.integration.security.matrix_discovery import Registered, recording, reflected_methods

SECRET = "xyzzy"
"""In the value of a row, in the name of a table, and in the session of a lock's holder."""
TABLE = f"{SECRET}-orders"
NAMESPACE = "jobs"
OPEN_TABLE = "open"
DEAD_JOB = "0" * 32
ROW = b"row"
VALUE = b"plugh"
"""The secret in `ROW`. Errors may repeat the name of a table, so it differs from `SECRET`."""
INDEX = {"name": "age", "fields": [{"path": "$created", "type": "DATETIME"}]}
PERMISSIONS = ("read", "write", "admin")
NOT_HERE = "another-cluster"
NO_DIGEST = ReplicaDigest(applied_index=2**63)
IDLE_STEPS = 1_000
TIMEOUT_S = 30


class Caller(NamedTuple):
    """Presents its secret wherever a secret could be accepted."""

    name: str
    secret: str = ""

    @property
    def metadata(self) -> tuple[tuple[str, str], ...]:
        session = (("primatomic-session", f"{SECRET.encode().hex() * 2}/{SECRET}"),)
        if not self.secret:
            return session
        checks = () if self.name == "unchecked" else (CHECKS_CREDENTIALS,)
        return (*session, *checks, (TOKEN_HEADER, self.secret), ("authorization", f"Bearer {self.secret}"))

    @property
    def headers(self) -> dict[str, str]:
        if self.name in ("key", "unchecked"):
            return {"X-Admin-Api-Key": self.secret}
        return {"Authorization": f"Bearer {self.secret}"} if self.secret else {}


CREDENTIALS = [pattern.format(right) for pattern in ("{}", "{}-closed", "cluster-{}") for right in PERMISSIONS]
CALLERS = {
    caller.name: caller
    for caller in (
        Caller("none"),
        Caller("wrong", "no-such-token"),
        *(Caller(name, f"token-of-{name}") for name in CREDENTIALS),
        Caller("key", KEY),
        Caller("internal", SHARED["internal_token"]),
        Caller("unchecked", SHARED["internal_token"]),
    )
}


class HttpAnswer(NamedTuple):
    status: int
    headers: dict[str, str]
    body: bytes


async def send_http(port: int, method: str, path: str, headers: dict[str, str], **options: Any) -> HttpAnswer:
    """By HTTP/1.0, which takes a fraction of the CPU time of an httpx client. `options`: for `httpx.Request`."""
    headers = {**headers, "sec-fetch-site": "same-origin"}
    request = httpx.Request(method, f"http://127.0.0.1:{port}{path}", headers=headers, **options)
    lines = [b"%b %b HTTP/1.0" % (method.encode(), request.url.raw_path), *map(b": ".join, request.headers.raw)]
    async with asyncio.timeout(TIMEOUT_S):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        with closing(writer):
            writer.write(b"\r\n".join((*lines, b"", request.read())))
            head, _, body = (await reader.read()).partition(b"\r\n\r\n")
    status, *fields = head.decode().split("\r\n")
    return HttpAnswer(int(status.split()[1]), dict(field.split(": ", 1) for field in fields), body)


class Port(NamedTuple):
    label: str
    number: int
    channel: grpc.aio.Channel
    blocking: grpc.Channel
    methods: dict[str, MethodDescriptor]
    pipelines: dict[str, Any]  # open calls, by caller


class MatrixCluster:
    def __init__(self, whole: WholeCluster, registered: Registered) -> None:
        assert whole.gateway is not None and whole.leader is not None
        self.whole = whole
        self.gateway = whole.gateway
        self.node = whole.nodes["node-1"]
        self.coordinator = whole.leader
        self.registered = registered
        self.ports: dict[str, list[Port]] = {}
        self.shutdown = mock.Mock()
        self.callers: Collection[str] = CALLERS  # for whom requests are being prepared
        self.cookies: dict[str, str] = {}
        self.locks: list[tuple[str, str, dict[str, str]]] = []  # that may be held: by whom, "RW" or "", and which
        self._digests: dict[int, ReplicaDigest] = {}  # by group; rows change only by log entries
        self._numbers = itertools.count(10_000)
        self._own_tables: set[str] = set()

    async def connect(self, stack: AsyncExitStack) -> None:
        for service, label, number in (
            ("gateway", "native", self.gateway.port),
            *(("gateway", "second port", number) for number in self.gateway.other_ports),
            ("coordinator", "", int(self.whole.coordinator.rpartition(":")[2])),
            ("storage node", "", self.node.port),
        ):
            channel = await stack.enter_async_context(grpc.aio.insecure_channel(f"127.0.0.1:{number}"))
            blocking = stack.enter_context(grpc.insecure_channel(f"127.0.0.1:{number}"))
            methods = await asyncio.to_thread(reflected_methods, blocking)
            self.ports.setdefault(service, []).append(Port(label, number, channel, blocking, methods, {}))

    async def populate(self) -> None:
        await self.whole.create(1, 1)
        await self.call("Namespaces/Create", name=NAMESPACE)
        await self.call("Namespaces/CreateForLocks")  # otherwise the first caller creates it, even a refused one
        for name in CREDENTIALS:
            await self.call("Access/Create", name=name, digest=digest_of(CALLERS[name].secret))
        await self.call("v1.Tables/CreateWithTags", name=OPEN_TABLE)
        await self._grant("anonymous", "none", scope="ALL_TABLES")
        await self._grant("anonymous", "none", scope="CLUSTER")
        await self._grant("anonymous", "write", table=OPEN_TABLE)
        for right in PERMISSIONS:
            await self._grant(f"{right}-closed", right, scope="ALL_TABLES")
            await self._grant(f"cluster-{right}", right, scope="CLUSTER")
        await self.call("v1.Tables/Create", name=TABLE)
        for table in ("default", TABLE, f"ns/{NAMESPACE}", f"ns/{LOCK_NAMESPACE}"):
            await self.protect(table)
            await self.execute(table, kind="PUT", key=ROW, value=VALUE)
        self._own_tables = set(self.state.tables)
        known = self.whole.admin._credentials
        await until(lambda: "cluster-admin" in known._by_name and known._named("cluster-admin").cluster)
        for caller in CALLERS.values():
            self.cookies[caller.name] = await self.sign_in(caller.secret)

    async def sign_in(self, secret: str) -> str:
        """The cookie of a new session of the console; empty if the secret is refused."""
        answer = await send_http(self.whole.admin.port, "POST", "/console/sign-in", {}, data={"secret": secret})
        return answer.headers.get("set-cookie", "").partition(";")[0]

    # --- what a refused request must not change

    @property
    def state(self) -> ClusterState:
        return self.coordinator.store.state()

    async def contents(self) -> dict[str, Any]:
        state, host = self.state, self.node.backend.host
        rows = {}
        for replica in list(self.node.replicas):
            host.catch_up(replica.group)
            if self._digests.get(replica.group, NO_DIGEST).applied_index != replica.machine.applied_index():
                self._digests[replica.group] = await digest(replica)
            rows[f"rows of {replica.shard_id}"] = self._digests[replica.group].sha256
        return {
            **rows,
            "tables": state.tables,
            "credentials": state.credentials,
            "nodes": state.nodes,
            "operations": state.operations,
            "shutdowns": self.shutdown.call_count,
        }

    async def settle(self) -> None:
        """Wait until the cluster has finished what earlier requests began."""

        def is_idle() -> bool:
            state = self.state
            return (
                not any(_is_worked_on(operation) for operation in self._running())
                and not any(table.dropping for table in state.tables.values())
                and not state.splitting()
                and all(index.ready for table in state.tables.values() for index in table.indexes)
                and all(shard.leader for shard in state.shards.values())
                and {replica.shard_id for replica in self.node.replicas} == state.shards.keys()
                and self.gateway.core.maps.current.version == state.map_version
            )

        await until(is_idle)

    def _running(self) -> list[Operation]:
        return [
            operation for operation in self.state.operations.values() if operation.status is OperationStatus.RUNNING
        ]

    async def console_is_current(self) -> None:
        """Pages use a map that may be a moment old."""
        context = self.whole.admin.context
        version = (await context.coordinators.state()).map_version

        async def is_current() -> bool:
            return (await context.known_map.latest()).state.map_version >= version

        await until(is_current)

    # --- preparations

    def number(self) -> int:
        return next(self._numbers)

    def unique(self, prefix: str = "new") -> str:
        return f"{prefix}-{self.number()}"

    async def call(self, method: str, *, caller: str = "internal", **fields: Any) -> Any:
        """A unary call that must succeed. `method` is the end of its name. Credentials call the gateway."""
        services = ("coordinator", "storage node") if caller == "internal" else ("gateway",)
        ports = [self.ports[service][0] for service in services]
        ((port, name),) = [(port, name) for port in ports for name in port.methods if name.endswith(method)]
        described = port.methods[name]
        request = GetMessageClass(described.input_type)(**fields).SerializeToString()
        call = port.channel.unary_unary(f"/{name}")
        body = await call(request, metadata=CALLERS[caller].metadata, timeout=TIMEOUT_S)
        reply = GetMessageClass(described.output_type).FromString(body)
        assert getattr(reply, "success", True), (method, reply)
        return reply

    async def execute(self, table: str, **operation: Any) -> Any:
        """A request to the storage node that must succeed."""
        port, name = self.ports["storage node"][0], "flotta.storage.v1.Shards/Execute"
        frame = GetMessageClass(port.methods[name].input_type)(
            operations=[{"call": 1, "shard_id": self.shard(table), **operation}]
        )
        call = port.channel.stream_stream(f"/{name}")(metadata=CALLERS["internal"].metadata, timeout=TIMEOUT_S)
        await call.write(frame.SerializeToString())
        (reply,) = GetMessageClass(port.methods[name].output_type).FromString(await call.read()).replies
        call.cancel()
        assert reply.code == 1, reply
        return reply

    def table_id(self, table: str) -> str:
        record = self.state.table_named(table)
        assert record is not None, table
        return record.table_id

    def shard(self, table: str) -> str:
        return shard_name(self.table_id(table), 0)

    async def protect(self, table: str) -> str:
        """Give the callers their permissions on a table."""
        permissions = [right for right in PERMISSIONS if right in self.callers]
        closed = [f"{right}-closed" for right in PERMISSIONS if f"{right}-closed" in self.callers]
        await asyncio.gather(*(self._grant(name, "none", table=table) for name in closed))
        await asyncio.gather(*(self._grant(right, right, table=table) for right in permissions))
        table_id = self.table_id(table)

        def has_grants(service: Gateway | AdminService) -> bool:
            holders = service._credentials
            return all(
                right in holders._by_name
                and holders._named(right).permission_on(table_id) == PERMISSIONS.index(right) + 1
                for right in permissions
            )

        await until(lambda: all(map(has_grants, [self.gateway, self.whole.admin])))
        await until(lambda: self.gateway.core.maps.current.table(table) is not None)
        return table

    async def new_table(self) -> str:
        name = self.unique("table")
        await self.call("v1.Tables/Create", name=name)
        return await self.protect(name)

    async def index_id(self, table: str) -> int:
        """Of the table's `INDEX`, which is created if it is missing."""
        await self.call("v1.Indexes/Create", table=table, index=INDEX)
        await self.settle()
        return self.state.table_named(table).indexes[0].id

    async def new_row(self, table: str) -> bytes:
        key = self.unique("old").encode()
        await self.execute(table, kind="PUT", key=key, value=b"1")
        return key

    async def table_with_dead_job(self, queue: str) -> str:
        """The job is `DEAD_JOB`, and its error is the secret `VALUE`."""
        table = f"{SECRET}-jobs"
        if self.state.table_named(table) is None:
            await self.call("v1.Tables/CreateWithTags", name=table)
        marker = Marker(attempts_max=1, error=VALUE.decode()).SerializeToString()
        await self.execute(await self.protect(table), kind="PUT", key=QueueKeys(queue).dead(DEAD_JOB), value=marker)
        return table

    async def new_credential(self) -> str:
        name = self.unique()
        await self.call("Access/Create", name=name, digest=digest_of(name))
        return name

    async def new_node(self, *, dead: bool = False) -> str:
        """One that is only registered."""
        name = self.unique("node-new")
        await self.call("RegisterNode", node_id=name, address=self.node.address)
        if dead:
            await self.call("SetNodeStatus", node_id=name, status="DEAD")
        return name

    async def idle_operation(self) -> int:
        """An operation that runs until it is cancelled."""
        number: int = (await self.call("BeginCompaction", steps=IDLE_STEPS)).job.number
        return number

    async def clean_up(self) -> None:
        """Remove what a request has left that would change later by itself, or would be compared again and again."""
        while self.locks:
            caller, rw, lock = self.locks.pop()
            if lock["namespace"] == LOCK_NAMESPACE:
                await self.call("/CreateLock", caller=caller, **lock)  # a refused call has made none to describe
                await self.call("ForceReleaseLock", caller=caller, **lock)
            elif (await self.call(f"Describe{rw}Lock", caller=caller, **lock)).holders:
                await self.call(f"/Release{rw}Lock", caller=caller, **lock)
        await self.settle()
        for operation in self._running():
            if operation.kind is OperationKind.SHARD_COUNT:  # it can be neither cancelled nor dropped
                self._own_tables.add(operation.subject)
            else:
                await self.call("CancelJob", number=operation.number)
        for table_id in self.state.tables.keys() - self._own_tables:
            await self.call("v1.Tables/Drop", table_id=table_id)
        for node_id in self.state.nodes.keys() - self.whole.nodes.keys():
            await self.call("SetNodeStatus", node_id=node_id, status="DEAD")
            await self.call("RemoveNode", node_id=node_id)

    async def backup(self) -> str:
        """The name of a backup of `TABLE`."""
        if not (self.whole.backup_dir / "saved").exists():
            await self.whole.ended(await self.whole.order("/admin/backups", directory="saved", tables=[TABLE]))
        return "saved"

    async def new_mirror(self, *, shown: bool = True) -> tuple[str, str]:
        """The name and the id of a mirror whose source no gateway knows."""
        name = self.unique("mirror")
        source = {"name": name, "table_id": f"t{self.number()}", "num_shards": 1}
        table_id = (await self.call("Mirrors/Create", cluster_id=NOT_HERE, source=source)).table_id
        if shown:
            await self.call("Mirrors/Show", table_id=table_id)
        return name, table_id

    async def new_kept_table(self) -> Any:
        _, table_id = await self.new_mirror()
        kept = await self.call("Mirrors/KeepRows", table_id=table_id, copy=1, keep_ms=3_600_000)
        return self.state.tables[kept.table_id]

    async def table_that_may_rejoin(self) -> str:
        """A new table, for which a gateway reports a source."""
        name = await self.new_table()
        source = {"name": name, "table_id": f"t{self.number()}", "num_shards": 1}
        rejoin = {"table_id": self.state.table_named(name).table_id, "cluster_id": NOT_HERE, "source": source}
        mirrors = [{"name": name, "problem": "it has rows", "rejoin": rejoin}]
        await self.call(
            "Gateways/Announce",
            gateway={"gateway_id": "far", "address": "far:1", "release": FLOOR_RELEASE, "mirrors": mirrors},
        )
        return name

    async def _grant(self, credential: str, right: str, **scope: str) -> None:
        await self.call("Access/Grant", name=credential, grant={"right": right.upper(), **scope})


def _is_worked_on(operation: Operation) -> bool:
    """Whether the admin service will end it. The planner of this cluster ends none."""
    return operation.kind in OUTSIDE and operation.subject != NOT_HERE and operation.steps != IDLE_STEPS


@asynccontextmanager
async def matrix_cluster(folder: Path) -> AsyncIterator[MatrixCluster]:
    (folder / "backups").mkdir()
    async with AsyncExitStack() as stack:
        cheap_admin.unused_applications.clear()  # only an application that is built is recorded
        registered = stack.enter_context(recording())
        # All callers share an address, which would have to wait after the wrong keys of some.
        stack.enter_context(mock.patch.object(admin_callers, "WRONG_KEYS_AT_ONCE", 1_000_000))
        options = {
            "dead_after_ms": 7_200_000,  # after half of it, the planner would end operations that `clean_up` cancels
            "of_nodes": {
                "functions": "tests.harness.transactions.shop_functions",
                "tick_ms": 250,
                "heartbeat_ms": 1_000,
            },
            "of_gateway": {"regatta_listen": ANY},
        }
        with mock.patch.object(StorageNode, "request_stop") as shutdown:  # the node keeps it for `KVService/Shutdown`
            whole = await stack.enter_async_context(running(folder, nodes=1, backup_dir=folder / "backups", **options))
        cluster = MatrixCluster(whole, registered)
        cluster.shutdown = shutdown
        # `Maintenance/Reset` needs a source. Set after the start, it begins no copying that would change data.
        vars(cluster.gateway._settings).update(mirror_source=(whole.coordinator,), mirror_tables=("mirror-*",))
        await cluster.connect(stack)
        await cluster.populate()
        yield cluster
