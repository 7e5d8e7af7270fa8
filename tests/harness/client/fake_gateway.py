"""A gateway whose answers a test chooses."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, TypeVar

import grpc
import grpc.aio
from flotta_cluster.errors import ServiceError
from flotta_cluster.grpc_errors import grpc_code, trailers
from flotta_proto.flotta import kv_pb2, kv_pb2_grpc
from flotta_proto.flotta.kv_tables_pb2_grpc import add_KvServicer_to_server as add_TableKvServicer_to_server
from flotta_proto.flotta.pipeline_pb2_grpc import add_PipelineServicer_to_server
from flotta_proto.flotta.tables_pb2_grpc import add_TablesServicer_to_server
from flotta_proto.flotta.txn_pb2_grpc import add_SnapshotsServicer_to_server, add_TransactionsServicer_to_server
from flotta_proto.flotta.watch_pb2_grpc import add_WatchesServicer_to_server
from flotta_proto.kvdb import gateway_pb2 as gw
from flotta_proto.kvdb import gateway_pb2_grpc
from flotta_runtime.tls.process_tls import Tls

from scripts.free_ports import free_port
from tests.harness.client.fake_commits import FakeCommits
from tests.harness.client.fake_pipeline import FakePipeline
from tests.harness.client.fake_snapshots import FakeSnapshots
from tests.harness.client.fake_tables import FakeTableKv, FakeTables
from tests.harness.client.fake_watches import FakeWatches

R = TypeVar("R", gw.GetResponse, gw.PutResponse, gw.DeleteResponse)
Said = gw.Status | grpc.StatusCode | ServiceError | str | None
"""A status to answer, a gRPC code to abort with, an error to refuse the request with, "hang", or None for what a real
gateway would do."""

_RESPONSES: dict[type[Any], type[Any]] = {
    gw.GetRequest: gw.GetResponse,
    gw.PutRequest: gw.PutResponse,
    gw.DeleteRequest: gw.DeleteResponse,
    kv_pb2.ScanRequest: kv_pb2.ScanResponse,
}


class FakeGateway(gateway_pb2_grpc.KvGatewayServicer, kv_pb2_grpc.KvServicer):
    """Keeps rows in memory, with deduplication; `script` is consumed one entry per request before it does.

    Of a batch it is one entry per item; a code aborts the whole batch, after the items up to there were carried out.
    What it has of other tables is in `tables`, unless it is of a release that knew none (`knows_tables`). With
    `pipeline` it serves the stream on which requests travel together, as newer releases do. Gateways of
    one cluster share their `watches`."""

    def __init__(
        self,
        shard_id: str = "shard-0",
        *,
        knows_tables: bool = True,
        pipeline: FakePipeline | None = None,
        watches: FakeWatches | None = None,
        tls: Tls | None = None,
        knows_commits: bool = False,
    ) -> None:
        self.shard_id = shard_id
        self.tables = FakeTables(FakeGateway) if knows_tables else None  # type: ignore[abstract]
        self.commits = FakeCommits(self) if knows_commits else None
        self.rows: dict[bytes, gw.KeyValue] = {}
        self.outcomes: dict[str, Any] = {}
        self.version = 0
        self.script: list[Said] = []
        self.seen: list[Any] = []
        self.batches: list[int] = []  # items of each
        self.page_rows = 1_000
        self.now_ms = 0  # the cluster's time, by which ids are judged and which answers carry; 0: an older cluster
        self.peers: set[str] = set()  # connections
        self.address = ""
        self.pipeline = pipeline
        self.watches = watches
        self._tls = tls
        self._server: grpc.aio.Server | None = None

    async def start(self, port: int = 0) -> FakeGateway:
        self._server = grpc.aio.server(
            options=[("grpc.so_reuseport", 0), ("grpc.max_receive_message_length", 17 << 20)]
        )
        if self.pipeline is not None:
            add_PipelineServicer_to_server(self.pipeline, self._server)
        if self.watches is not None:
            add_WatchesServicer_to_server(self.watches, self._server)
        served: tuple[Any, ...] = (self._server,) if self.pipeline is None else (self._server, self.pipeline)
        for server in served:
            gateway_pb2_grpc.add_KvGatewayServicer_to_server(self, server)
            kv_pb2_grpc.add_KvServicer_to_server(self, server)
            if self.commits is not None:
                add_TransactionsServicer_to_server(self.commits, server)
            if self.tables is not None:
                add_TableKvServicer_to_server(FakeTableKv(self.tables), server)  # type: ignore[abstract]
                add_TablesServicer_to_server(self.tables, server)
                add_SnapshotsServicer_to_server(FakeSnapshots(self), server)  # type: ignore[abstract]
        place = f"127.0.0.1:{port or free_port()}"
        if self._tls is None:
            port = self._server.add_insecure_port(place)
        else:
            content = self._tls.content
            pairs = [(content.key, content.cert)]
            credentials = grpc.ssl_server_credentials(pairs, content.client_ca or None, bool(content.client_ca))
            port = self._server.add_secure_port(place, credentials)
        self.address = f"127.0.0.1:{port}"
        await self._server.start()
        return self

    @property
    def port(self) -> int:
        return int(self.address.rpartition(":")[2])

    async def kill(self) -> None:
        if self._server is not None:
            await self._server.stop(None)
            self._server = None

    async def Get(self, request: gw.GetRequest, context: Any) -> Any:
        return await self._handle(request, context, self._get)

    async def Put(self, request: gw.PutRequest, context: Any) -> Any:
        return await self._handle(request, context, self._put)

    async def Delete(self, request: gw.DeleteRequest, context: Any) -> Any:
        return await self._handle(request, context, self._delete)

    async def Batch(self, request: kv_pb2.BatchRequest, context: Any) -> Any:
        self.batches.append(len(request.items))
        carry_out: dict[str, Callable[[Any], Any]] = {"get": self._get, "put": self._put, "delete": self._delete}
        response = kv_pb2.BatchResponse()
        for item in request.items:
            name = item.WhichOneof("operation") or ""
            answer = await self._handle(getattr(item, name), context, carry_out[name])
            getattr(response.results.add(), name).CopyFrom(answer)
        return response

    async def Scan(self, request: kv_pb2.ScanRequest, context: Any) -> Any:
        return await self._handle(request, context, self._scan)

    async def _handle(self, request: Any, context: Any, carry_out: Callable[[Any], Any]) -> Any:
        self.seen.append(request)
        self.peers.add(context.peer())
        step = self.script.pop(0) if self.script else None
        if isinstance(step, gw.Status):
            return _RESPONSES[type(request)](status=step)
        if isinstance(step, ServiceError):
            await context.abort(grpc_code(step), step.message, trailers(step))
        if step == "hang":
            await asyncio.sleep(3600)
        request_id = request.ctx.request_id
        reads = isinstance(request, gw.GetRequest | kv_pb2.ScanRequest)
        dedup = not reads and bool(request.ctx.request_id)
        if dedup and request_id in self.outcomes:
            response = self.outcomes[request_id]
        elif dedup and (response := self._untimely(request)) is not None:
            pass
        else:
            response = carry_out(request)
            if dedup:
                response.time_ms = self.now_ms
                self.outcomes[request_id] = response
        if isinstance(step, grpc.StatusCode):
            await context.abort(step, "as the test wants it")
        return response

    def _untimely(self, request: Any) -> Any:
        """The refusal of an id that is more than a minute off."""
        prefix, _, rest = request.ctx.request_id.partition(":")
        if not self.now_ms or prefix != "flotta" or abs(int(rest.partition(":")[0]) - self.now_ms) <= 60_000:
            return None
        status = gw.Status(code=gw.Status.INVALID_ARGUMENT, message="first tried too long ago")
        return _RESPONSES[type(request)](status=status, untimely=True, time_ms=self.now_ms)

    def _refusal(self, kind: type[R], code: gw.Status.Code.ValueType, message: str) -> R:
        """What there is, or is not, forbids it."""
        status = gw.Status(code=code, message=message, shard_id=self.shard_id)
        return kind(status=status, revision=self.version, shard_count=1)

    def _get(self, request: gw.GetRequest) -> gw.GetResponse:
        row = self.rows.get(request.key)
        if row is None:
            return self._refusal(gw.GetResponse, gw.Status.NOT_FOUND, "no such key")
        weak = request.options.consistency == gw.EVENTUAL
        answer = gw.GetResponse(
            status=gw.Status(code=gw.Status.OK, shard_id=self.shard_id),
            kv=row,
            revision=self.version,
            shard_count=1,
            guarantee=gw.BOUNDED if weak else gw.LINEARIZABLE,
        )
        if request.head_only:
            answer.kv.value = b""
        return answer

    def _scan(self, request: kv_pb2.ScanRequest) -> kv_pb2.ScanResponse:
        """Pages of `page_rows` at most; a token is the last key of the page."""
        last = request.page_token
        keys = [key for key in self.rows if key.startswith(request.prefix) and key >= request.start]
        keys = sorted((key for key in keys if not request.end or key < request.end), reverse=request.reverse)
        if last:
            keys = [key for key in keys if (key < last if request.reverse else key > last)]
        shown = keys[: min(request.limit or self.page_rows, self.page_rows)]
        answer = kv_pb2.ScanResponse(status=gw.Status(code=gw.Status.OK), count=len(shown))
        weak = request.options.consistency == gw.EVENTUAL
        answer.shards.add(shard_id=self.shard_id, revision=self.version, guarantee=gw.ANY if weak else gw.LINEARIZABLE)
        if len(shown) < len(keys):
            answer.next_page_token = shown[-1]
        for key in () if request.count_only else shown:
            answer.entries.add().CopyFrom(self.rows[key])
            if request.keys_only:
                answer.entries[-1].value = b""
        return answer

    def _put(self, request: gw.PutRequest) -> gw.PutResponse:
        row = self.rows.get(request.key)
        if request.options.if_not_exists and row is not None:
            return self._refusal(gw.PutResponse, gw.Status.ALREADY_EXISTS, "the key exists")
        version = request.options.if_version_equals
        if version and (row is None or row.version != version):
            return self._refusal(gw.PutResponse, gw.Status.VERSION_MISMATCH, "another version")
        self.version += 1
        self.rows[request.key] = gw.KeyValue(
            key=request.key,
            value=request.value,
            version=self.version,
            create_time_ms=1000,
            update_time_ms=1000 + self.version,
            expire_time_ms=5000 if request.options.ttl_ms else 0,
        )
        status = gw.Status(code=gw.Status.OK, shard_id=self.shard_id)
        return gw.PutResponse(status=status, version=self.version, revision=self.version, shard_count=1)

    def _delete(self, request: gw.DeleteRequest) -> gw.DeleteResponse:
        if self.rows.pop(request.key, None) is None:
            return self._refusal(gw.DeleteResponse, gw.Status.NOT_FOUND, "no such key")
        self.version += 1
        status = gw.Status(code=gw.Status.OK, shard_id=self.shard_id)
        return gw.DeleteResponse(status=status, version=self.version, revision=self.version, shard_count=1)
