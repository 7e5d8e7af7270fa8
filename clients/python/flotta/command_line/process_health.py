"""Asks gateways and coordinators for their state, for `flotta status`."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from flotta_cluster.health import process_queries
from flotta_cluster.health.process_queries import Reason, RpcAnswer
from flotta_cluster.health.processes import NO_ANSWER, UNREACHABLE, CoordinatorAnswer, Diagnosis, GatewayAnswer
from flotta_runtime.config.addresses import LOOKUP_S
from flotta_runtime.security.port_probe import diagnose
from flotta_runtime.tls.process_tls import Tls

from flotta._async.channels import AsyncChannels
from flotta.errors import UpgradeRequiredError
from flotta.transport.calls import Kind, Metadata, Rpc
from flotta.transport.status import Code, RpcError
from flotta.transport.targets import proxy_for, target_of


async def ask_gateway(address: str, timeout_s: float, tls: Tls | None) -> GatewayAnswer:
    async with _calls_to(address, tls) as (call, reason):
        return await process_queries.ask_gateway(call, address, timeout_s, reason)


async def ask_coordinator(address: str, timeout_s: float, tls: Tls | None, secrets: Metadata = ()) -> CoordinatorAnswer:
    """Everything that the coordinator reports, with the whole map."""
    async with _calls_to(address, tls, secrets) as (call, reason):
        return await process_queries.ask_coordinator(call, address, timeout_s, reason)


@asynccontextmanager
async def _calls_to(
    address: str, tls: Tls | None, secrets: Metadata = ()
) -> AsyncIterator[tuple[process_queries.Call, Reason]]:
    failures: dict[str, RpcError] = {}  # by their details
    channels = AsyncChannels(tls)

    async def call_after_lookup(path: str, request: bytes, timeout_s: float) -> Rpc:
        """Slow name servers must not make a healthy cluster look dead."""
        lookup_end_s = time.monotonic() + LOOKUP_S
        began_in_lookup = False  # such an attempt has had only a part of its time
        while True:
            try:
                return await channels.call(
                    address, Rpc(Kind.ALONE, path, request, time.monotonic() + timeout_s, secrets)
                )
            except RpcError as error:
                is_late = error.is_connect_timeout or error.code is Code.DEADLINE_EXCEEDED
                if not (error.is_lookup_slow or (began_in_lookup and is_late)) or time.monotonic() > lookup_end_s:
                    raise
                began_in_lookup = error.is_lookup_slow

    async def call(path: str, request: bytes, timeout_s: float) -> RpcAnswer:
        try:
            done = await call_after_lookup(path, request, timeout_s)
        except RpcError as error:
            if error.is_too_old:
                raise UpgradeRequiredError(f"the server at {address} cannot be used: {error.details}") from error
            failures[error.details] = error
            code = Code.DEADLINE_EXCEEDED if error.is_connect_timeout and not error.is_lookup_slow else error.code
            return RpcAnswer(code.name, error.details, b"", error.trailers)
        return RpcAnswer(Code.OK.name, "", done.reply or b"", done.trailers)

    async def reason(details: str, state: str) -> Diagnosis:
        failure = failures.get(details)
        if failure is not None and failure.certificate:
            return Diagnosis(UNREACHABLE, failure.certificate)
        is_proxied = failure is not None and failure.is_proxied
        if is_proxied or (state == NO_ANSWER and proxy_for(target_of(address), os.environ)):
            return Diagnosis(state)  # the probe connects directly
        return await asyncio.to_thread(diagnose, tls, address, details, state)

    try:
        yield call, reason
    finally:
        await channels.close()
