"""What all ports have in common: the check of the internal token, reflection, health and probes.

Who may call which method is in `tests/permissions`.
"""

from __future__ import annotations

import contextlib
import os
import socket
import time
from collections.abc import Iterator

import pytest
from conformance_support import (
    COORDINATOR,
    GARBAGE,
    GATEWAY,
    KV,
    TOKEN_HEADER,
    Door,
    Doors,
    Http,
    changes_nothing,
    refused,
)
from google.protobuf.descriptor import ServiceDescriptor
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.descriptor_pool import DescriptorPool
from grpc_health.v1 import health_pb2
from grpc_reflection.v1alpha import reflection_pb2
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase

FIGURES = "/flotta.figures.v1.Figures/Read"
OPEN_METHODS = {"gateway": GATEWAY + "Get", "node": KV + "Ping", "coordinator": COORDINATOR + "GetShardMap"}


def ports(doors: Doors) -> Iterator[tuple[str, Door]]:
    yield "gateway", doors.gateway
    for door in doors.nodes:
        yield "node", door
    for door in doors.coordinators:
        yield "coordinator", door


def one_of_each(doors: Doors) -> list[tuple[str, Door]]:
    """For what is the same on all processes of a kind; a coordinator may lead or follow."""
    coordinators = [("coordinator", doors.leader()), ("coordinator", doors.follower())]
    return [("gateway", doors.gateway), ("node", doors.nodes[0]), *coordinators]


def services_of(door: Door) -> list[ServiceDescriptor]:
    """Without health and reflection."""
    database = ProtoReflectionDescriptorDatabase(door.channel)
    pool = DescriptorPool(database)
    return [pool.FindServiceByName(name) for name in database.get_services() if not name.startswith("grpc.")]


def test_only_the_exact_token_counts(doors: Doors) -> None:
    """Without it a caller does not even learn that its bytes are no message."""
    wrong = [None, "wrong", doors.token[:-1], doors.token + "x", doors.token.upper() + "X", " "]
    for _, door in one_of_each(doors):
        assert door.raw(FIGURES, b"", token=doors.token).code.name == "OK"
        for token in wrong:
            for body in (b"", GARBAGE):
                answer = door.raw(FIGURES, body, token=token)
                refused(answer, "UNAUTHENTICATED", "Missing or invalid internal gRPC token")


def test_a_token_hidden_behind_a_wrong_one_does_not_count(doors: Doors) -> None:
    second = ((TOKEN_HEADER, doors.token),)
    answer = doors.nodes[0].raw(KV + "Set", b"", token="wrong", metadata=second)
    refused(answer, "UNAUTHENTICATED")


def test_reflection_knows_methods_by_their_full_name(doors: Doors) -> None:
    """Tools such as ghz ask for the method that they call; without an answer they need the proto files."""
    reflection = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"
    for _, door in one_of_each(doors):
        for service in services_of(door):
            for method in {service.methods[0], service.methods[-1]}:
                request = reflection_pb2.ServerReflectionRequest(file_containing_symbol=method.full_name)
                _, replies = door.stream(reflection, [request.SerializeToString()])
                files = reflection_pb2.ServerReflectionResponse.FromString(replies[0]).file_descriptor_response
                names = {FileDescriptorProto.FromString(file).name for file in files.file_descriptor_proto}
                assert service.file.name in names, method.full_name


@pytest.mark.parametrize("version", ["v1", "v1alpha"])
def test_reflection_answers_nonsense(doors: Doors, version: str) -> None:
    method = f"/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo"
    request = reflection_pb2.ServerReflectionRequest
    for _, door in one_of_each(doors):
        for lookup in (
            request(file_containing_symbol="no.such.Thing"),
            request(file_containing_symbol="kvdb.gateway.KvGateway.NoSuchMethod"),
            request(file_by_filename="no.proto"),
        ):
            answer, replies = door.stream(method, [lookup.SerializeToString()])
            assert answer.code.name == "OK", answer
            assert reflection_pb2.ServerReflectionResponse.FromString(replies[0]).error_response.error_code == 5
        refused(door.stream(method, [GARBAGE])[0], "INVALID_ARGUMENT", "ServerReflectionRequest")


def checked(door: Door, body: bytes) -> int:
    answer = door.raw("/grpc.health.v1.Health/Check", body)
    assert answer.code.name == "OK", answer
    return int(health_pb2.HealthCheckResponse.FromString(answer.body).status)


def test_the_health_service_knows_every_service(doors: Doors) -> None:
    for _, door in one_of_each(doors):
        for service in ("", *(service.full_name for service in services_of(door))):
            body = health_pb2.HealthCheckRequest(service=service).SerializeToString()
            # A cluster that has only just begun may say "not yet" for a moment.
            deadline = time.monotonic() + 20
            while (status := checked(door, body)) != health_pb2.HealthCheckResponse.SERVING:
                assert time.monotonic() < deadline, (door.address, service, status)
                time.sleep(0.05)
            watched, _ = door.stream("/grpc.health.v1.Health/Watch", [body])
            assert (
                health_pb2.HealthCheckResponse.FromString(watched.body).status == health_pb2.HealthCheckResponse.SERVING
            )
        unknown = health_pb2.HealthCheckRequest(service="no.such.Service").SerializeToString()
        assert door.raw("/grpc.health.v1.Health/Check", unknown).code.name == "NOT_FOUND"
        refused(door.raw("/grpc.health.v1.Health/Check", GARBAGE), "INVALID_ARGUMENT", "HealthCheckRequest")


def test_every_process_answers_probes_and_metrics(doors: Doors) -> None:
    http = [Http(int(door.address.rpartition(":")[2]) + 10_000) for _, door in ports(doors)]
    for port in [*http, Http(doors.cluster.admin_port)]:
        for path in ("/livez", "/readyz"):
            status, body, headers = port.call("GET", path)
            assert (status, body["status"]) == (200, "ok"), (port, body)
            assert body["reason"]
            assert headers["content-type"].startswith("application/json")
        status, text, headers = port.call("GET", "/metrics")
        assert status == 200 and headers["content-type"].startswith("text/plain")
        samples = [line for line in text.splitlines() if line and not line.startswith("#")]
        assert any(line.startswith("process_cpu_seconds_total") for line in samples), port
        assert all(float(line.rpartition(" ")[2]) == float(line.rpartition(" ")[2]) for line in samples), "NaN"
        helped = {line.split()[2] for line in text.splitlines() if line.startswith("# HELP") and len(line.split()) > 3}
        typed = {line.split()[2] for line in text.splitlines() if line.startswith("# TYPE")}
        assert typed <= helped, f"no description: {typed - helped}"


def test_the_small_http_port_refuses_the_rest(doors: Doors) -> None:
    for _, door in ports(doors):
        port = Http(int(door.address.rpartition(":")[2]) + 10_000)
        for path in ("/", "/nope", "/livez/", "/metrics/x", "/%ff"):
            assert port.call("GET", path)[0] == 404, path
        for method in ("POST", "PUT", "DELETE", "OPTIONS"):
            status, body, headers = port.call(method, "/livez", b"x" * 100)
            assert (status, headers["allow"]) == (405, "GET, HEAD"), body


@pytest.mark.parametrize(
    "text",
    [
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
        os.urandom(4_096),
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\xff" * 64,
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes(9) + b"\x7f\xff\xff\x01\x05\x00\x00\x00\x01",
        b"",
    ],
    ids=["HTTP/1", "random", "frames", "lengths", "nothing"],
)
def test_what_is_no_grpc_is_cut_off(doors: Doors, text: bytes) -> None:
    """Other protocols on a gRPC port end their own connection, and nobody else's."""

    def all_of_them() -> None:
        for _, door in ports(doors):
            host, _, port = door.address.rpartition(":")
            with socket.create_connection((host, int(port)), timeout=20) as connection:
                # It may be cut off before it has ended itself.
                with contextlib.suppress(OSError):
                    connection.sendall(text)
                    connection.shutdown(socket.SHUT_WR)
                with contextlib.suppress(ConnectionResetError):
                    while connection.recv(65_536):
                        pass

    changes_nothing(doors, all_of_them)


def test_metadata_without_end_is_refused(doors: Doors) -> None:
    def all_of_them() -> None:
        for kind, door in ports(doors):
            answer = door.raw(OPEN_METHODS[kind], b"", metadata=(("x-large", "y" * 200_000),))
            refused(answer, "RESOURCE_EXHAUSTED", "metadata")

    changes_nothing(doors, all_of_them)
