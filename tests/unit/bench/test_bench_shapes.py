"""The requests of real clients that the benchmark sends, and the table of their costs."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any

import grpc
import pytest
from flotta_proto.flotta import kv_pb2
from flotta_proto.flotta.kv_pb2_grpc import KvServicer, add_KvServicer_to_server
from flotta_proto.kvdb import gateway_pb2 as pb
from google.protobuf import json_format

from bench.harness.generators import Work
from bench.harness.shapes import SHAPES, prepared
from bench.harness.stats import Measure
from bench.harness.systems import Target
from bench.throughput.request_costs import PLAIN, WRITES, cell_of, cost_table

KEYS = [b"bench-a", b"bench-b", b"bench-c"]
MESSAGES: dict[str, Any] = {"put": pb.PutRequest, "delete": pb.DeleteRequest}


class Gateway(KvServicer):
    """Answers with plausible states of the keys, and records the deleted and written ones."""

    def __init__(self) -> None:
        self.deleted: list[bytes] = []
        self.written: list[bytes] = []
        self.code = pb.Status.OK

    def Batch(self, request: kv_pb2.BatchRequest, context: Any) -> kv_pb2.BatchResponse:
        status, results = pb.Status(code=self.code), []
        for item in request.items:
            if item.WhichOneof("operation") == "delete":
                self.deleted.append(item.delete.key)
                results.append(kv_pb2.BatchResult(delete=pb.DeleteResponse(status=status)))
                continue
            if item.WhichOneof("operation") == "put":
                self.written.append(item.put.key)
                results.append(kv_pb2.BatchResult(put=pb.PutResponse(status=status)))
                continue
            version = 100 + KEYS.index(item.get.key)
            response = pb.GetResponse(status=status, kv=pb.KeyValue(version=version), revision=900, shard_count=8)
            results.append(kv_pb2.BatchResult(get=response))
        return kv_pb2.BatchResponse(results=results)


class There(Target):
    speaks = name = "flotta"

    def __init__(self, port: int) -> None:
        super().__init__({})
        self._port = port

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self._port}"


@pytest.fixture
def gateway() -> Gateway:
    return Gateway()


@pytest.fixture
def target(gateway: Gateway) -> Iterator[Target]:
    server = grpc.server(ThreadPoolExecutor(1))
    add_KvServicer_to_server(gateway, server)
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    yield There(port)
    server.stop(None).wait()


def requests(target: Target, operation: str, shape: str, calls: int = 3) -> list[Any]:
    """The requests that ghz would send."""
    work = prepared(target, Work(operation, KEYS, b"value", calls, 1, 1, shape=shape))
    return [json_format.ParseDict(body, MESSAGES[operation]()) for body in work.bodies]


@pytest.mark.parametrize(("operation", "shape"), SHAPES)
def test_each_request_has_its_key_and_a_gateway_parses_it(target: Target, operation: str, shape: str) -> None:
    built = requests(target, operation, shape)
    assert [item.key for item in built] == KEYS
    if operation == "put":
        assert {item.value for item in built} == {b"value"}
    ids = [item.ctx.request_id for item in built if item.ctx.request_id]
    assert len(set(ids)) == len(ids)


def test_a_plain_request_is_left_alone() -> None:
    work = Work("put", KEYS, b"value", 3, 1, 1)
    assert prepared(There(0), work) is work


def test_calls_share_keys_unless_they_depend_on_them(target: Target) -> None:
    assert [request.key for request in requests(target, "put", "SDK", calls=5)] == [*KEYS, *KEYS[:2]]
    with pytest.raises(SystemExit, match="5 calls of 'SDK if_absent' need 5 different keys, but there are only 3"):
        requests(target, "put", "SDK if_absent", calls=5)


def test_each_put_has_a_fresh_request_id(target: Target) -> None:
    puts = [put for operation, shape in SHAPES if operation == "put" for put in requests(target, "put", shape)]
    ids = [put.ctx.request_id for put in puts if put.ctx.request_id]
    assert len(set(ids)) == len(puts)


def test_conditions_hold_when_the_request_arrives(target: Target, gateway: Gateway) -> None:
    assert [request.options.if_version_equals for request in requests(target, "put", "SDK if_version")] == [
        100,
        101,
        102,
    ]
    assert not gateway.deleted
    assert all(request.options.if_not_exists for request in requests(target, "put", "SDK if_absent"))
    assert gateway.deleted == KEYS
    assert [request.key for request in requests(target, "delete", "SDK")] == gateway.written == KEYS


def test_keys_that_cannot_be_prepared_end_the_run(target: Target, gateway: Gateway) -> None:
    gateway.code = pb.Status.UNAVAILABLE
    with pytest.raises(SystemExit, match="refused to prepare the keys"):
        requests(target, "put", "SDK if_version")


def test_each_request_is_compared_with_the_plain_one() -> None:
    plain = Measure(PLAIN, "", 0, 100, 0, 1000.0, 1.0, 2.0, 3.0, {"gateway": 10.0, "node-1": 30.0}, 5.0, 0.0, 0.0)
    dear = {"gateway": 31.0, "node-1": 30.0, "coordinator-1": 900.0}
    measures = [
        replace(
            plain, system=system, cell=cell_of(operation, shape).name, cpu_us=dear if shape == "KvDB" else plain.cpu_us
        )
        for _, _, system, operation, shape in WRITES
    ]
    rows = cost_table(WRITES, measures).rows
    assert len({tuple(row[:2]) for row in rows}) == len(WRITES)
    verdicts = {
        (operation, shape, system): row[-1] for (_, _, system, operation, shape), row in zip(WRITES, rows, strict=True)
    }
    assert verdicts.pop(("put", "", PLAIN)) == ""
    assert {key for key, verdict in verdicts.items() if verdict == "NOT MET"} == {("put", "KvDB", PLAIN)}
    assert rows[1][-2] == "1.52 (1.52–1.52)"
