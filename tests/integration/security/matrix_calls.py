"""Sends a request of the matrix as one caller, over every path to its method or route."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, NamedTuple

import grpc.aio
from flotta_proto.flotta import pipeline_pb2
from flotta_proto.kvdb.gateway_pb2 import Status
from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from tests.integration.security.matrix_cluster import TIMEOUT_S, Caller, MatrixCluster, Port, send_http
from tests.integration.security.matrix_grpc_requests import GrpcRequest
from tests.integration.security.matrix_http_requests import OWN_SECRET, HttpRequest
from tests.integration.security.matrix_table import Row

PIPELINE = "flotta.pipeline.v1.Pipeline/Open"
OK, DENIED, FAILED = "OK", "DENIED", "FAILED"
_DENIALS = ("checks no credentials", "table not found")
"""Refusals under other codes: of a storage node, and for Armada's clients, which do not see closed tables."""
_NUMBERS = itertools.count(1)
_GRPC_CODES = {code.value[0]: code.name for code in grpc.StatusCode}


class Outcome(NamedTuple):
    verdict: str  # DENIED: for lack of a permission; FAILED: for any other reason
    detail: str
    body: bytes


Send = Callable[[Any, Caller], Awaitable[Outcome]]


def ways_to(cluster: MatrixCluster, row: Row) -> dict[str, Send]:
    if row.service == "admin service":
        return {"": partial(_http, cluster, row.method, cluster.whole.admin.port)}
    if row.service == "probe port":
        servers = {"gateway": cluster.gateway, "coordinator": cluster.coordinator, "storage node": cluster.node}
        return {label: partial(_http, cluster, row.method, server.http_port) for label, server in servers.items()}
    ways: dict[str, Send] = {}
    for port in cluster.ports[row.service]:
        if (method := port.methods.get(row.method)) is not None:
            ways[port.label] = partial(_grpc, _directly, port, row.method)
            if PIPELINE in port.methods and not (method.client_streaming or method.server_streaming):
                ways["pipeline"] = partial(_grpc, _in_pipeline, port, row.method)
    return ways


async def _grpc(transport: Any, port: Port, name: str, request: GrpcRequest, caller: Caller) -> Outcome:
    method = port.methods[name]
    bodies = [GetMessageClass(method.input_type)(**fields).SerializeToString() for fields in request.messages]
    code, detail, body = await transport(port, name, bodies, caller)
    if code == "OK":
        code, detail = _status_in(GetMessageClass(method.output_type).FromString(body)) or (code, detail)
    if request.evidence is not None:
        body += await request.evidence()
    is_denied = code in ("UNAUTHENTICATED", "PERMISSION_DENIED") or any(text in detail for text in _DENIALS)
    return Outcome(DENIED if is_denied else OK if code == "OK" else FAILED, f"{code} {detail}", body + detail.encode())


async def _directly(port: Port, name: str, bodies: list[bytes], caller: Caller) -> tuple[str, str, bytes]:
    """The code, its details, and the first reply."""
    method: MethodDescriptor = port.methods[name]
    options = {"metadata": caller.metadata, "timeout": TIMEOUT_S}
    try:
        if not (method.client_streaming or method.server_streaming):
            return "OK", "", await port.channel.unary_unary(f"/{name}")(bodies[0], **options)
        return "OK", "", await asyncio.to_thread(_first_reply, port, name, bodies, options)
    except grpc.RpcError as error:
        return error.code().name, error.details() or "", b""


def _first_reply(port: Port, name: str, bodies: list[bytes], options: dict[str, Any]) -> bytes:
    """Blocks. grpc.aio reports INTERNAL in place of the server's status if a refusal overtakes a write."""
    call = port.blocking.stream_stream(f"/{name}")(iter(bodies), **options)
    try:
        return next(call, b"")
    finally:
        call.cancel()


async def _in_pipeline(port: Port, name: str, bodies: list[bytes], caller: Caller) -> tuple[str, str, bytes]:
    if caller.name not in port.pipelines:
        port.pipelines[caller.name] = port.channel.stream_stream(f"/{PIPELINE}")(metadata=caller.metadata)
        await port.pipelines[caller.name].read()  # the greeting
    call, body = port.pipelines[caller.name], b""
    request = {"number": next(_NUMBERS), "method": f"/{name}", "message": bodies[0]}
    async with asyncio.timeout(TIMEOUT_S):
        await call.write(pipeline_pb2.RequestFrame(requests=[request]).SerializeToString())
        while True:
            for reply in pipeline_pb2.ReplyFrame.FromString(await call.read()).replies:
                assert reply.number == request["number"]
                body += reply.message
                if not reply.more:
                    return _GRPC_CODES[reply.code], reply.details, body


def _status_in(reply: Message) -> tuple[str, str] | None:
    """The last status inside a reply, for methods that answer refusals with gRPC's OK."""
    fields = reply.DESCRIPTOR.fields_by_name
    if (
        "code" in fields
        and fields["code"].enum_type
        and fields["code"].enum_type.full_name == Status.Code.DESCRIPTOR.full_name
    ):
        return Status.Code.Name(reply.code), reply.message
    if "success" in fields and not reply.success:
        return "REJECTED", getattr(reply, "message", "")
    status = None
    for field, value in reply.ListFields():
        if field.message_type is not None and not field.message_type.GetOptions().map_entry:
            for part in [value] if isinstance(value, Message) else value:
                status = _status_in(part) or status
    return status


async def _http(cluster: MatrixCluster, method: str, port: int, request: HttpRequest, caller: Caller) -> Outcome:
    """Every request has the caller's session of the console, and its header for the admin API."""
    options = request.options
    if options.get("data") == {"secret": OWN_SECRET}:
        options = {"data": {"secret": caller.secret or "none"}}
    cookie = cluster.cookies[caller.name]
    if cookie and request.path in ("/console/sign-in", "/console/sign-out"):  # these end the session
        cookie = await cluster.sign_in(caller.secret)
    headers = {**caller.headers, "cookie": cookie}
    answer = await send_http(port, method, request.path, headers, **options)
    location = answer.headers.get("location", "")
    if method == "GET" and location.startswith("key?"):  # that page says why the key cannot be shown
        answer = await send_http(port, method, f"/console/{location}", headers)
    is_denied = answer.status in (401, 403) or (method == "GET" and location.startswith("sign-in"))
    is_unready = (request.path, answer.status) == ("/readyz", 503)  # a node's answer while a new table catches up
    verdict = DENIED if is_denied else OK if answer.status < 400 or is_unready else FAILED
    text = location or answer.body.decode(errors="replace").rpartition("<main")[2][:300]
    return Outcome(verdict, f"{answer.status} {text}", answer.body)
