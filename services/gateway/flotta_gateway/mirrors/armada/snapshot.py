"""Rows of one Armada table, page by page, from a single snapshot. A copy that was cut off resumes from another one.

Armada sends the index of a snapshot at its end. Until then the pages have an index from before the snapshot began. The
snapshot has the entries in between already, and they may be written again: in the end the rows are the same. The last
page has the right index, so these entries come with it.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Final

from flotta_proto.flotta.watch_pb2 import Row
from flotta_runtime.armada_rows import UnfitKey, Unpacker

from flotta_gateway.core.mirror_failures import MirrorFailure, SourceHistoryGone, SourceLost
from flotta_gateway.mirrors.armada.changes import armada_row
from flotta_gateway.mirrors.armada.client import ArmadaClient
from flotta_gateway.mirrors.replication.source_shard import PAGE_BYTES, PAGE_ROWS
from flotta_gateway.mirrors.replication.steps import CopiedPage

CUT_OFF: Final = "the copy of Armada's table {} was cut off"


async def snapshot_pages(
    client: ArmadaClient, table: str, start: bytes, index: int, now_ms: int
) -> AsyncGenerator[CopiedPage, None]:
    """All rows from `start` on. `index`: one that the table had before."""
    unpacker = Unpacker()
    page: list[Row] = []
    size = 0
    last = b""
    try:
        async with aclosing(client.snapshot(table)) as pieces:
            async for piece in pieces:
                for rows in unpacker.feed(piece):
                    await asyncio.sleep(0)  # yield to client requests
                    for key, value in rows:
                        if key <= last:
                            raise MirrorFailure(f"Armada repeats the key {key[:64]!r} in the copy of its table {table}")
                        last = key
                        if key < start:
                            continue
                        if page and (len(page) >= PAGE_ROWS or size + len(key) + len(value) > PAGE_BYTES):
                            yield CopiedPage(page, key, index)
                            page = []
                            size = 0
                        page.append(armada_row(key, value, index, now_ms))
                        size += len(key) + len(value)
        unpacker.finish()
    except UnfitKey as unfit:
        raise MirrorFailure(unfit.advice) from unfit
    except ValueError as error:
        raise SourceLost(True, f"{CUT_OFF.format(table)}: {error}") from error
    if unpacker.leader_index is None:
        raise SourceLost(True, CUT_OFF.format(table))
    if unpacker.leader_index < index:
        raise SourceHistoryGone(f"Armada's copy of its table {table} is older than its log")
    yield CopiedPage(page, b"", unpacker.leader_index)
