"""Finds what a running cluster serves: gRPC methods, the kinds of requests inside them, and HTTP routes."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest import mock

import flotta_native
import grpc
from fastapi import FastAPI
from fastapi.routing import iter_route_contexts
from flotta_proto.flotta.txn_pb2 import Txn
from flotta_runtime.rpc.native_port import NativePort
from google.protobuf.descriptor import Descriptor, MethodDescriptor
from google.protobuf.descriptor_pool import DescriptorPool
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase

KIND_ENUMS = {"flotta.storage.v1.OperationKind"}
PAYLOADS = {"TXN": Txn.DESCRIPTOR, "READ_TXN": Txn.DESCRIPTOR}
"""Kinds whose `value` is an envelope too."""
NOT_KINDS = {
    "flotta.txn.v1.Value.value",
    "google.protobuf.Value.kind",
    "grpc.reflection.v1.ServerReflectionRequest.message_request",
    "grpc.reflection.v1alpha.ServerReflectionRequest.message_request",
    "maintenance.v1.RestoreMessage.data",
    "kvdb.raft.RaftCommand.command",  # of a protocol that Flotta does not speak
}
"""Oneofs that do not choose what a request does. Each member of any other one needs a row."""


class Registered:
    """What the servers of this process were given to serve, whatever reflection or a description says."""

    def __init__(self) -> None:
        self.methods: dict[int, set[str]] = {}  # by port
        self.apps: list[FastAPI] = []


@contextmanager
def recording() -> Iterator[Registered]:
    registered = Registered()
    paths: dict[object, set[str]] = {}
    make_server = flotta_native.RpcServer
    init = FastAPI.__init__

    def record_server(methods: list[tuple[str, bool]], **options: Any) -> Any:
        server = make_server(methods, **options)
        paths[server] = {path for path, _ in methods}
        return server

    def record_app(app: FastAPI, **options: Any) -> None:
        init(app, **options)
        registered.apps.append(app)

    def record_port(start: Any) -> Any:
        async def started(port: Any, listen: str) -> int:
            number: int = await start(port, listen)
            registered.methods[number] = {path[1:] for path in paths[port._server]}
            return number

        return started

    with (
        mock.patch.object(flotta_native, "RpcServer", record_server),
        mock.patch.object(NativePort, "start", record_port(NativePort.start)),
        mock.patch.object(FastAPI, "__init__", record_app),
    ):
        yield registered


def reflected_methods(channel: grpc.Channel) -> dict[str, MethodDescriptor]:
    """By `package.Service/Method`. Blocks."""
    database = ProtoReflectionDescriptorDatabase(channel)
    pool = DescriptorPool(database)
    services = [pool.FindServiceByName(name) for name in database.get_services()]
    return {f"{service.full_name}/{method.name}": method for service in services for method in service.methods}


def kinds_in(message: Descriptor, holder: str = "", outer: tuple[str, ...] = ()) -> list[str]:
    """The kinds of requests that a message can carry, such as `TXN failure put`. `holder`: the field that has it."""
    if message.full_name in outer:
        return []
    kinds = []
    for oneof in message.oneofs:
        if len(oneof.fields) > 1 and oneof.full_name not in NOT_KINDS:
            kinds += [f"{holder} {field.name}".strip() for field in oneof.fields]
    for field in message.fields:
        if field.enum_type is not None and field.enum_type.full_name in KIND_ENUMS:
            for name in field.enum_type.values_by_name:
                kinds += [f"{name} {kind}" for kind in kinds_in(PAYLOADS[name])] if name in PAYLOADS else [name]
        elif field.message_type is not None:
            kinds += kinds_in(field.message_type, field.name, (*outer, message.full_name))
    return kinds


def routes_of(app: FastAPI, prefix: str = "", mounts: tuple[str, ...] = ()) -> set[str]:
    """As in `GET /admin/nodes/<node_id>`. `mounts`: the paths of other apps, whose routes the caller lists."""
    return {
        f"{method} {prefix}" + re.sub(r"\{(\w+)(:path)?\}", r"<\1>", route.path)
        for route in iter_route_contexts(app.routes)
        for method in route.methods or (() if route.path in mounts else ("MOUNT",))
    }
