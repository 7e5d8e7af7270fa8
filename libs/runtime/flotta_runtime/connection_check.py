"""Checks that a server can be reached before a request is sent.

gRPC ends a call with UNAVAILABLE both when there was no connection and when one broke after the request had left. Only
its messages distinguish these, and they change between releases. So a caller that must know sends a health check first
while the channel has no connection. If that fails, the request was never sent. This costs one round trip per new
connection.
"""

from __future__ import annotations

from typing import Any

import grpc
import grpc.aio

QUESTION = "/grpc.health.v1.Health/Check"  # any answer but UNAVAILABLE proves that a server is there


async def connection_problem(channel: grpc.aio.Channel, timeout_s: float) -> str:
    """Why no server was reached within the timeout; empty if one was."""
    if channel.get_state() is grpc.ChannelConnectivity.READY:
        return ""
    ask: Any = channel.unary_unary(QUESTION)
    try:
        await ask(b"", timeout=timeout_s)
    except grpc.aio.AioRpcError as error:
        return _meaning(error, timeout_s)
    return ""


def _meaning(error: grpc.aio.AioRpcError, timeout_s: float) -> str:
    if error.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
        return f"no answer within {timeout_s:.1f} s"
    return error.details() or "UNAVAILABLE" if error.code() is grpc.StatusCode.UNAVAILABLE else ""
