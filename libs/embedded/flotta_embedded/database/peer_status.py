"""Asks other nodes of the database what they know of its members and its leader."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Final

import grpc
import grpc.aio
from flotta_proto.flotta import database_pb2 as pb
from flotta_proto.flotta import database_pb2_grpc
from flotta_runtime.rpc.server import Dial

from flotta_embedded.database.members import MemberList

ASK_S: Final = 2.0
_SILENT_CODES: Final = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED)


async def fetch_status(dial: Dial, address: str | None) -> pb.LookReply | None:
    """The status of another node; None if nothing answers. It is empty if the node has not opened its state, or if it
    refuses the call, for example because it has another token."""
    if not address:
        return None
    target = dial(address)
    try:
        stub = database_pb2_grpc.DatabaseStub(target.grpc)
        return await stub.Look(pb.LookRequest(), timeout=ASK_S, metadata=target.metadata)
    except grpc.aio.AioRpcError as error:
        return None if error.code() in _SILENT_CODES else pb.LookReply()
    finally:
        await target.close()


async def survey(dial: Dial, members: MemberList, numbers: Iterable[int]) -> dict[int, pb.LookReply]:
    """The statuses of those of these nodes that answer, by number."""
    asked = sorted(numbers)
    statuses = await asyncio.gather(*(fetch_status(dial, members.address(number)) for number in asked))
    return {number: status for number, status in zip(asked, statuses, strict=True) if status is not None}
