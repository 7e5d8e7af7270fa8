"""Asks a gateway where a transaction's puts will be in an index. Only servers have the extraction rules."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial

from flotta_cluster.requests.query_checks import EXTRACTED_BYTES_MAX, EXTRACTED_ROWS_MAX
from flotta_proto.flotta import indexes_pb2 as pb
from flotta_proto.flotta.txn_pb2 import Step
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition

from flotta._async.calls import AsyncCalls
from flotta._core.messages import raise_unless_ok
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.retries import nothing_written
from flotta._core.transactions.txn_accesses import WrittenRow, written_entry
from flotta.transport.methods import service

_EXTRACT = service(pb, "IndexQueries", "queries after a transaction's writes")["Extract"]


async def locate_puts(
    calls: AsyncCalls,
    index: IndexDefinition,
    written: Mapping[bytes, Step],
    cache: dict[bytes, WrittenRow],
    attempts: Attempts,
) -> list[WrittenRow]:
    """The puts among `written`. `cache` has the answers for this index by key, so that each put is sent once. Threads
    share it without a lock: a race only repeats a request."""
    located = []
    missing = []
    for key, step in written.items():
        cached = cache.get(key)
        if cached is not None and cached.step is step:
            located.append(cached)
        elif (entry := written_entry(step)) is not None:
            missing.append(WrittenRow(step, entry, ()))
    while missing:
        request = _request_for(calls.table, index, missing)
        send = partial(calls.cluster.exchange, _EXTRACT, request, attempts, table=calls.table)
        with nothing_written():
            response: pb.ExtractResponse = await calls.retry_on_overload(send, attempts)
            raise_unless_ok(response.status)
        for row, answer in zip(missing, response.rows, strict=False):
            located.append(row._replace(positions=answer.positions[:]))
            cache[row.entry.key] = located[-1]
        del missing[: len(response.rows)]
    return located


def _request_for(table: str, index: IndexDefinition, rows: Sequence[WrittenRow]) -> pb.ExtractRequest:
    """With the first rows, up to the limits."""
    request = pb.ExtractRequest(table=table, index=index)
    size = 0
    for row in rows[:EXTRACTED_ROWS_MAX]:
        size += len(row.entry.key) + len(row.entry.value)
        if request.rows and size > EXTRACTED_BYTES_MAX:
            break
        request.rows.add(key=row.entry.key, value=row.entry.value)
    return request
