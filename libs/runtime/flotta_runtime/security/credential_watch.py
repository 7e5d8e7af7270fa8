"""Keeps the credentials of a process current, through a stream from a coordinator. When the stream ends or is silent,
another coordinator is asked. If none answers for an hour, a process that knows credentials rejects all requests, except
those with the admin API key."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from typing import Final

import grpc
import grpc.aio
from flotta_cluster.backoff import backoff
from flotta_cluster.errors import NotLeader, Unavailable
from flotta_cluster.grpc_errors import from_rpc_error
from flotta_proto.flotta import access_pb2 as pb
from flotta_proto.flotta.access_pb2_grpc import AccessStub

from flotta_runtime.logging import get_logger
from flotta_runtime.rpc.server import Channel, Channels, Dial
from flotta_runtime.security.credentials import Credentials

IDLE_S: Final = 3.0  # coordinators send something every second
REACH_S: Final = 0.5  # a machine that is down must not delay the others
RETRY_S: Final = 0.1
RETRY_S_MAX: Final = 1.0


async def follow_credentials(credentials: Credentials, coordinators: Sequence[str], dial: Dial) -> None:
    channels = Channels(dial)
    log = get_logger("credentials")
    last_logged = ""
    rotation = 0
    retries = 0
    address = coordinators[0]
    try:
        while True:
            hint = ""
            heard = False
            try:
                async for news in _news(channels[address]):
                    heard = True
                    if news.HasField("state"):
                        credentials.take(news.state)
                    else:
                        credentials.heard()
                reason = "it ended"
            except TimeoutError:
                reason = "it fell silent"
            except Unavailable as error:
                reason = error.message
            except grpc.aio.AioRpcError as error:
                meant = from_rpc_error(error)
                hint = meant.leader_hint or "" if isinstance(meant, NotLeader) else ""
                reason = meant.message
            if not hint and reason != last_logged:
                log.info("the credential stream ended; reopening it", at=address, reason=reason)
                last_logged = reason
            rotation += 1
            retries = 0 if heard or hint else retries + 1
            address = hint or coordinators[rotation % len(coordinators)]
            await asyncio.sleep(backoff(retries, RETRY_S, RETRY_S_MAX))
    finally:
        await channels.close()


async def _news(channel: Channel) -> AsyncIterator[pb.AccessNews]:
    """Raises TimeoutError after `IDLE_S` without a message, and Unavailable if the coordinator cannot be reached."""
    await channel.reach(REACH_S)
    call = AccessStub(channel.grpc).Watch(pb.WatchRequest(), metadata=channel.metadata)
    try:
        while True:
            async with asyncio.timeout(IDLE_S):
                news = await call.read()
            if not isinstance(news, pb.AccessNews):  # grpc.aio.EOF
                return
            yield news
    finally:
        call.cancel()
