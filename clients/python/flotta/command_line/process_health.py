"""Asks gateways and coordinators for their state, for `flotta status`."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from flotta_cluster.health import process_queries
from flotta_cluster.health.process_queries import Reason, RpcAnswer
from flotta_cluster.health.processes import UNREACHABLE, CoordinatorAnswer, Diagnosis, GatewayAnswer
from flotta_runtime.security.port_probe import diagnose
from flotta_runtime.tls.process_tls import Tls

from flotta._async.channels import AsyncChannels
from flotta.transport.calls import Kind, Rpc
from flotta.transport.status import Code, RpcError


async def ask_gateway(address: str, timeout_s: float, tls: Tls | None) -> GatewayAnswer:
    async with _calls_to(address, tls) as (call, reason):
        return await process_queries.ask_gateway(call, address, timeout_s, reason)


async def ask_coordinator(address: str, timeout_s: float, tls: Tls | None) -> CoordinatorAnswer:
    """Everything that the coordinator reports, with the whole map."""
    async with _calls_to(address, tls) as (call, reason):
        return await process_queries.ask_coordinator(call, address, timeout_s, reason)


@asynccontextmanager
async def _calls_to(address: str, tls: Tls | None) -> AsyncIterator[tuple[process_queries.Call, Reason]]:
    certificates: dict[str, str] = {}  # by the details of a failure
    channels = AsyncChannels(tls)

    async def call(path: str, request: bytes, timeout_s: float) -> RpcAnswer:
        try:
            done = await channels.call(address, Rpc(Kind.ALONE, path, request, time.monotonic() + timeout_s))
        except RpcError as error:
            certificates[error.details] = error.certificate
            is_silent = not error.was_sent and error.details.startswith("no answer within")
            return RpcAnswer(
                (Code.DEADLINE_EXCEEDED if is_silent else error.code).name, error.details, b"", error.trailers
            )
        return RpcAnswer(Code.OK.name, "", done.reply or b"", done.trailers)

    async def reason(details: str) -> Diagnosis:
        if certificate := certificates.get(details):
            return Diagnosis(UNREACHABLE, certificate)
        if "through the proxy" in details:  # the probe connects directly
            return Diagnosis(UNREACHABLE)
        return await asyncio.to_thread(diagnose, tls, address, details)

    try:
        yield call, reason
    finally:
        await channels.close()
