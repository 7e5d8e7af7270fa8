"""Sends conditional commits. Shards compare bytes, so the client compares JSON values and numbers, and the shard checks
that the bytes are still the ones that the client has compared. If they keep changing, it reserves the keys first.
It checks the sums of increments against the table's type in the same way.

Invariant: a branch runs at most once, and atomically with checks that prove it to be the right one.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import nullcontext
from itertools import count

from flotta_proto.flotta import txn_pb2 as pb

from flotta._async.calls import AsyncCalls
from flotta._async.commits import transactions
from flotta._async.commits.reservations import AsyncReservation
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.retries import nothing_written
from flotta._core.typed_sums import checked_counters, refusal_of_sums
from flotta._core.value_comparisons import holds, needs_client
from flotta._core.values import Values
from flotta.errors import UnavailableError

_ATTEMPTS_AT_ONCE = 3


async def commit(calls: AsyncCalls, values: Values | None, txn: pb.Txn, attempts: Attempts) -> pb.CommitResponse:
    if not checked_counters(txn, values) and not any(needs_client(compare, txn, values) for compare in txn.compares):
        return await transactions.commit(calls, txn, attempts)
    reservation = AsyncReservation(calls.cluster, attempts, None)
    try:
        return await _commit(calls, values, txn, attempts, reservation)
    finally:
        await reservation.release()


async def _commit(
    calls: AsyncCalls, values: Values | None, txn: pb.Txn, attempts: Attempts, reservation: AsyncReservation
) -> pb.CommitResponse:
    conditions = [compare for compare in txn.compares if needs_client(compare, txn, values)]
    others = [compare for compare in txn.compares if not needs_client(compare, txn, values)]
    rows: dict[bytes, bytes | None] = dict.fromkeys(checked_counters(txn, values))  # a guess, until read
    rows |= {compare.key: compare.value for compare in conditions}
    failure_only_reads = all(step.HasField("get") for step in txn.failure)
    failure_results: Sequence[pb.StepResult] = ()  # read together with `rows`

    async def send(compares: Sequence[pb.Compare], **steps: Sequence[pb.Step]) -> pb.CommitResponse:
        request = pb.Txn(compares=compares, success=steps.get("success"), failure=steps.get("failure"))
        with nullcontext() if any(steps.values()) else nothing_written():
            return await transactions.commit(calls, request, attempts, reservation.ticket)

    async def send_success(compares: Sequence[pb.Compare]) -> pb.CommitResponse:
        if (refusal := refusal_of_sums(txn, rows, values)) is None:
            return await send(compares, success=txn.success)
        if (response := await send(compares)).succeeded:
            raise refusal
        return response

    for attempt in count():
        unchanged = [_has_bytes(key, data) for key, data in rows.items()]
        if all(holds(compare, rows[compare.key], values) for compare in conditions):
            if (response := await send_success([*unchanged, *others])).succeeded:
                return response
            if others and not (response := await send(others, failure=txn.failure)).succeeded:
                return response
        elif attempt and len(failure_results) == len(txn.failure):
            return pb.CommitResponse(succeeded=False, results=failure_results)
        elif attempt and (response := await send(unchanged, success=txn.failure)).succeeded:
            response.succeeded = False
            return response
        await reservation.release()
        if attempts.is_over() or (attempt >= _ATTEMPTS_AT_ONCE and not await calls.cluster.backoff(attempts)):
            break
        if attempt > 1:
            await reservation.take_keys(calls.table, list(rows))
        gets = [pb.Step(get=pb.GetStep(key=key)) for key in rows]
        if attempt and failure_only_reads:  # only under contention, because both then share one size limit
            gets += txn.failure
        # A read with a condition goes to a mirror's source, as the commit does.
        read = pb.Txn(compares=[pb.Compare(key=next(iter(rows)))], success=gets, failure=gets)
        with nothing_written():
            results = (await transactions.commit(calls, read, attempts)).results
        failure_results = results[len(rows) :]
        rows = {key: result.rows[0].value if result.rows else None for key, result in zip(rows, results, strict=False)}
    raise UnavailableError(
        "nothing was done: other clients kept changing the values in the conditions until the timeout"
    )


def _has_bytes(key: bytes, data: bytes | None) -> pb.Compare:
    if data is None:
        return pb.Compare(key=key, relation=pb.Compare.NOT_EQUAL)
    return pb.Compare(key=key, target=pb.Compare.VALUE, value=data)
