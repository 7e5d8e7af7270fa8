"""A gRPC service of plain bytes for tests of the transports: handlers by name, in any of the four kinds."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import grpc
import grpc.aio
from flotta_runtime.rpc.server import GrpcService
from flotta_runtime.security.method_access import RULES, Access, AllowedCaller
from google.protobuf.descriptor_pool import DescriptorPool
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase

NAME = "test.Bytes"

Kind = Callable[..., Any]  # one of grpc's makers of method handlers
UNARY: Kind = grpc.unary_unary_rpc_method_handler
SERVER_STREAM: Kind = grpc.unary_stream_rpc_method_handler
CLIENT_STREAM: Kind = grpc.stream_unary_rpc_method_handler
BIDI: Kind = grpc.stream_stream_rpc_method_handler


def service(methods: Mapping[str, tuple[Kind, Any]]) -> GrpcService:
    """For `build_server`: name → (kind, handler), bytes in and out."""

    def add(servicer: object, server: Any) -> None:
        handlers = {name: make(handler) for name, (make, handler) in methods.items()}
        server.add_registered_method_handlers(NAME, handlers)

    return add, object(), NAME


def open_to_all(token: str, *names: str) -> Access:
    """For `build_server`: anybody may call these methods of the service."""
    return Access(token, rules={**RULES, NAME: dict.fromkeys(names, AllowedCaller.ANYBODY)})


def path(name: str) -> str:
    return f"/{NAME}/{name}"


async def failure(call: Any) -> grpc.aio.AioRpcError:
    """The error that awaiting `call` ends with."""
    try:
        answer = await call
    except grpc.aio.AioRpcError as error:
        return error
    raise AssertionError(f"it answered {answer!r}")


def unauthenticated_answers(channel: grpc.Channel) -> dict[str, bytes]:
    """Sends an empty request without a token to every method that reflection lists. Returns, by method, each first
    answer or error text that is not a refusal."""
    answers = {}
    database = ProtoReflectionDescriptorDatabase(channel)
    pool = DescriptorPool(database)
    for service in database.get_services():
        for method in pool.FindServiceByName(service).methods:
            name = f"{service}/{method.name}"
            invoke: Any = channel.stream_stream(f"/{name}")
            call = invoke(iter([b""]), timeout=20)
            try:
                answers[name] = next(call, b"")
            except grpc.RpcError:
                if call.code() not in (grpc.StatusCode.UNAUTHENTICATED, grpc.StatusCode.PERMISSION_DENIED):
                    answers[name] = call.details().encode()
            call.cancel()
    return answers
