"""The gateway's gRPC APIs through grpcio: Flotta's own, and those of KvDB, Armada and Primatomic.

etcd is the peer for keys, and PostgreSQL for jobs and queries. A case that ends in `-32` has so many calls in flight.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from functools import cached_property
from typing import Any

import grpc
from flotta_proto.flotta import indexes_pb2, indexes_pb2_grpc, kv_pb2, kv_tables_pb2, kv_tables_pb2_grpc
from flotta_proto.kvdb import gateway_pb2 as kvdb
from flotta_proto.kvdb.gateway_pb2_grpc import KvGatewayStub
from flotta_proto.primatomic import kv_pb2 as primatomic
from flotta_proto.primatomic.kv_pb2_grpc import KeyValueServiceStub
from flotta_proto.regatta import mvcc_pb2, regatta_pb2, regatta_pb2_grpc

from bench.features.cases import TIMEOUT_S, Cases, EtcdCases, FlottaCases, PostgresCases, expect
from bench.features.inputs import Order, chunks
from bench.harness.shapes import request_id

USUAL_CALLS = 200
PAGE = 100  # keys of a batch or a scan, and jobs of a commit
NAMESPACE = "shop"
OK = kvdb.Status.OK


class Calls(Cases):
    @cached_property
    def keys(self) -> list[bytes]:
        """One for each call. `stored_keys` has a page more."""
        return self.stored_keys[:-PAGE]

    @cached_property
    def stored_keys(self) -> list[bytes]:
        return sorted(order.id.encode() for order in self.inputs.orders(self.inputs.size(USUAL_CALLS) + PAGE))

    @cached_property
    def value(self) -> bytes:
        return self.inputs.value()

    def pages(self) -> list[list[bytes]]:
        """The keys of each call, and the first key after them."""
        return [self.stored_keys[start : start + PAGE + 1] for start in range(0, len(self.keys), 2)]

    def customers(self) -> tuple[list[str], list[int]]:
        """The queried customers, and the number of orders of each."""
        counts = Counter(order.customer for order in self.orders)
        names = [order.customer for order in self.orders[: len(self.keys)]]
        return names, [counts[name] for name in names]

    def connect(self, address: str) -> grpc.Channel:
        channel = self.resources.enter_context(grpc.insecure_channel(address))
        grpc.channel_ready_future(channel).result(TIMEOUT_S)
        return channel

    def send(self, method: Any, requests: Sequence[Any], in_flight: int = 1) -> list[Any]:
        """Time the calls, and return their responses."""
        responses = []
        with self.timed(len(requests), "calls"):
            if in_flight == 1:
                responses += [method(request, timeout=TIMEOUT_S) for request in requests]
            else:
                for some in chunks(requests, in_flight):
                    futures = [method.future(request, timeout=TIMEOUT_S) for request in some]
                    responses += [future.result() for future in futures]
        return responses


def _expect_all(responses: Sequence[Any], read: Callable[[Any], object], expected: object) -> None:
    expect([*map(read, responses)], [expected] * len(responses))


def _context() -> kvdb.RequestContext:
    return kvdb.RequestContext(request_id=request_id())


class OnFlotta(Calls, FlottaCases):
    @cached_property
    def _gateway(self) -> grpc.Channel:
        return self.connect(self.server.address)

    def _named(self, *, is_filled: bool) -> str:
        table = self.new_table("named")
        if is_filled:
            table.put_many(dict.fromkeys(self.stored_keys, self.value), atomic=False)
        return table.name

    def _get(self, in_flight: int) -> None:
        table = self._named(is_filled=True)
        requests = [kv_tables_pb2.GetRequest(table=table, get=kvdb.GetRequest(key=key)) for key in self.keys]
        responses = self.send(kv_tables_pb2_grpc.KvStub(self._gateway).Get, requests, in_flight)
        _expect_all(responses, lambda response: response.kv.value, self.value)

    def time_get(self) -> None:
        self._get(1)

    def time_get_32(self) -> None:
        self._get(32)

    def _put(self, in_flight: int) -> None:
        table = self._named(is_filled=False)
        puts = (kvdb.PutRequest(ctx=_context(), key=key, value=self.value) for key in self.keys)
        requests = [kv_tables_pb2.PutRequest(table=table, put=put) for put in puts]
        self.send(kv_tables_pb2_grpc.KvStub(self._gateway).Put, requests, in_flight)
        expect(self.client.table(table).count(everything=True), len(requests))

    def time_put(self) -> None:
        self._put(1)

    def time_put_32(self) -> None:
        self._put(32)

    def time_scan(self) -> None:
        table = self._named(is_filled=True)
        scans = (kv_pb2.ScanRequest(start=page[0], end=page[-1]) for page in self.pages())
        requests = [kv_tables_pb2.ScanRequest(table=table, scan=scan) for scan in scans]
        responses = self.send(kv_tables_pb2_grpc.KvStub(self._gateway).Scan, requests)
        _expect_all(responses, lambda response: len(response.entries), PAGE)

    def time_query(self) -> None:
        self.filled_table("queried", Order).create_index("by_customer", ["customer", "placed"])
        names, counts = self.customers()
        query = indexes_pb2.TextQueryRequest
        requests = [query(table="queried", index="by_customer", equals=[query.Match(values=[name])]) for name in names]
        responses = self.send(indexes_pb2_grpc.IndexQueriesStub(self._gateway).QueryText, requests)
        expect([len(response.entries) for response in responses], counts)

    def _enqueue(self, jobs: int, calls: int) -> None:
        from flotta_proto.flotta import jobs_pb2, jobs_pb2_grpc  # an earlier release lacks them

        queue = self.client.queue("work", table=self.new_table("jobs", tags=True))
        job = jobs_pb2.Job(queue="work", table="jobs", body=self.value)
        stub = jobs_pb2_grpc.JobsStub(self._gateway)
        if jobs == 1:
            self.send(stub.Enqueue, [jobs_pb2.EnqueueRequest(ctx=_context(), job=job) for _ in range(calls)])
        else:
            self.send(stub.Commit, [jobs_pb2.CommitRequest(ctx=_context(), jobs=[job] * jobs) for _ in range(calls)])
        expect(queue.stats().ready, jobs * calls)

    def time_enqueue(self) -> None:
        self._enqueue(1, len(self.keys))

    def time_enqueue_100(self) -> None:
        self._enqueue(PAGE, self.inputs.size(USUAL_CALLS // 10))

    def _kvdb(self) -> Any:
        """KvDB's API reaches only the table `default`."""
        self.client.put_many(dict.fromkeys(self.stored_keys, self.value), atomic=False)
        return KvGatewayStub(self._gateway)

    def time_kvdb_get(self) -> None:
        responses = self.send(self._kvdb().Get, [kvdb.GetRequest(key=key) for key in self.keys])
        _expect_all(responses, lambda response: response.kv.value, self.value)

    def time_kvdb_batch_get(self) -> None:
        responses = self.send(self._kvdb().BatchGet, [kvdb.BatchGetRequest(keys=page[:-1]) for page in self.pages()])
        _expect_all(responses, lambda response: [result.kv.value for result in response.results], [self.value] * PAGE)

    def time_kvdb_put(self) -> None:
        responses = self.send(self._kvdb().Put, [kvdb.PutRequest(key=key, value=self.value) for key in self.keys])
        _expect_all(responses, lambda response: response.status.code, OK)

    def time_kvdb_delete(self) -> None:
        self.send(self._kvdb().Delete, [kvdb.DeleteRequest(key=key) for key in self.keys])
        expect(self.client.count(everything=True), PAGE)

    @cached_property
    def _armada(self) -> Any:
        return regatta_pb2_grpc.KVStub(self.connect(self.server.armada_address))

    def time_armada_get(self) -> None:
        table = self._named(is_filled=True).encode()
        responses = self.send(self._armada.Range, [regatta_pb2.RangeRequest(table=table, key=key) for key in self.keys])
        _expect_all(responses, lambda response: response.kvs[0].value, self.value)

    def time_armada_scan(self) -> None:
        table = self._named(is_filled=True).encode()
        requests = [regatta_pb2.RangeRequest(table=table, key=page[0], range_end=page[-1]) for page in self.pages()]
        _expect_all(self.send(self._armada.Range, requests), lambda response: len(response.kvs), PAGE)

    def time_armada_put(self) -> None:
        table = self._named(is_filled=False)
        requests = [regatta_pb2.PutRequest(table=table.encode(), key=key, value=self.value) for key in self.keys]
        self.send(self._armada.Put, requests)
        expect(self.client.table(table).count(everything=True), len(requests))

    def time_armada_swap(self) -> None:
        def swap(key: bytes) -> regatta_pb2.TxnRequest:
            put = mvcc_pb2.RequestOp(request_put=mvcc_pb2.RequestOp.Put(key=key, value=self.value[::-1]))
            unchanged = mvcc_pb2.Compare(key=key, value=self.value)
            return regatta_pb2.TxnRequest(table=table, compare=[unchanged], success=[put])

        table = self._named(is_filled=True).encode()
        _expect_all(self.send(self._armada.Txn, [*map(swap, self.keys)]), lambda response: response.succeeded, True)

    @cached_property
    def _namespace(self) -> Any:
        stub = KeyValueServiceStub(self._gateway)
        stub.CreateNamespace(primatomic.CreateNamespaceRequest(namespace=NAMESPACE))
        for some in chunks(self._primatomic_requests(primatomic.PutKeyRequest, value=self.value), PAGE):
            for future in [stub.PutKey.future(request) for request in some]:
                future.result(TIMEOUT_S)
        return stub

    def _primatomic_requests(self, message: Callable[..., Any], **fields: bytes) -> list[Any]:
        return [message(namespace=NAMESPACE, key=key.decode(), **fields) for key in self.keys]

    def time_primatomic_get(self) -> None:
        responses = self.send(self._namespace.GetKey, self._primatomic_requests(primatomic.GetKeyRequest))
        _expect_all(responses, lambda response: response.value, self.value)

    def time_primatomic_put(self) -> None:
        requests = self._primatomic_requests(primatomic.PutKeyRequest, value=self.value)
        expect([response.key.encode() for response in self.send(self._namespace.PutKey, requests)], self.keys)

    def time_primatomic_swap(self) -> None:
        requests = self._primatomic_requests(primatomic.CompareAndSwapRequest, expected=self.value, newValue=self.value)
        _expect_all(self.send(self._namespace.CompareAndSwap, requests), lambda response: response.swapped, True)


class OnEtcd(Calls, EtcdCases):
    @cached_property
    def _stub(self) -> Any:
        return self.protos[1].KVStub(self.connect(self.server.address))

    def _filled(self) -> tuple[Any, Any]:
        """The messages and the stub."""
        pb = self.protos[0]
        for keys in chunks(self.stored_keys, PAGE):
            puts = [pb.RequestOp(request_put=pb.PutRequest(key=key, value=self.value)) for key in keys]
            self._stub.Txn(pb.TxnRequest(success=puts))
        return pb, self._stub

    def time_get(self, in_flight: int = 1) -> None:
        pb, kv = self._filled()
        responses = self.send(kv.Range, [pb.RangeRequest(key=key) for key in self.keys], in_flight)
        _expect_all(responses, lambda response: response.kvs[0].value, self.value)

    def time_get_32(self) -> None:
        self.time_get(32)

    def time_put(self, in_flight: int = 1) -> None:
        pb, kv = self._filled()
        responses = self.send(kv.Put, [pb.PutRequest(key=key, value=self.value) for key in self.keys], in_flight)
        expect(len({response.header.revision for response in responses}), len(self.keys))

    def time_put_32(self) -> None:
        self.time_put(32)

    def time_scan(self) -> None:
        pb, kv = self._filled()
        responses = self.send(kv.Range, [pb.RangeRequest(key=page[0], range_end=page[-1]) for page in self.pages()])
        _expect_all(responses, lambda response: len(response.kvs), PAGE)

    def time_kvdb_batch_get(self) -> None:
        pb, kv = self._filled()
        reads = ([pb.RequestOp(request_range=pb.RangeRequest(key=key)) for key in page[:-1]] for page in self.pages())
        responses = self.send(kv.Txn, [pb.TxnRequest(success=steps) for steps in reads])
        _expect_all(responses, lambda response: sum(len(step.response_range.kvs) for step in response.responses), PAGE)

    def time_kvdb_delete(self) -> None:
        pb, kv = self._filled()
        responses = self.send(kv.DeleteRange, [pb.RangeRequest(key=key) for key in self.keys])
        _expect_all(responses, lambda response: response.deleted, 1)

    def time_armada_swap(self) -> None:
        def swap(key: bytes) -> Any:
            unchanged = pb.Compare(target=pb.Compare.VALUE, key=key, value=self.value)
            put = pb.RequestOp(request_put=pb.PutRequest(key=key, value=self.value[::-1]))
            return pb.TxnRequest(compare=[unchanged], success=[put])

        pb, kv = self._filled()
        _expect_all(self.send(kv.Txn, [*map(swap, self.keys)]), lambda response: response.succeeded, True)

    time_kvdb_get = time_armada_get = time_primatomic_get = time_get
    time_kvdb_put = time_armada_put = time_primatomic_put = time_put
    time_armada_scan = time_scan
    time_primatomic_swap = time_armada_swap


class OnPostgres(Calls, PostgresCases):
    def time_query(self) -> None:
        self.sql.execute(f"CREATE INDEX ON {self.fill_with_orders('queried')} (customer, placed)")
        names, counts = self.customers()
        query = "SELECT * FROM queried WHERE customer = %s ORDER BY placed"
        with self.timed(len(names), "calls"):
            pages = [self.sql.execute(query, [name], binary=True).fetchall() for name in names]
        expect([*map(len, pages)], counts)

    def _enqueue(self, jobs: int, calls: int) -> None:
        self.new_table("jobs", "id bigserial PRIMARY KEY, body bytea")
        insert = "INSERT INTO jobs (body) SELECT unnest(%b::bytea[]) RETURNING id"
        with self.timed(calls, "calls"):
            for _ in range(calls):
                self.sql.execute(insert, [[self.value] * jobs]).fetchall()
        expect(self.count("jobs"), jobs * calls)

    def time_enqueue(self) -> None:
        self._enqueue(1, len(self.keys))

    def time_enqueue_100(self) -> None:
        self._enqueue(PAGE, self.inputs.size(USUAL_CALLS // 10))


SYSTEMS: dict[str, type[Cases]] = {"flotta": OnFlotta, "etcd": OnEtcd, "PostgreSQL": OnPostgres}
