"""`put_many`: one transaction, or with `atomic=False` one for each shard.

Invariant: keys are divided only by a layout that the cluster has reported during the same call. A remembered one may be
from before a merge, and would then put the keys of one shard into several transactions.
"""

from __future__ import annotations

import copy
from collections.abc import Iterable, Mapping
from typing import Any

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.requests.request_limits import VALUE_BYTES_MAX
from flotta_cluster.requests.txn_checks import STEPS_MAX
from flotta_proto.flotta import txn_pb2 as pb

from flotta._async.calls import AsyncCalls
from flotta._async.commits import cross_shard
from flotta._async.commits.batch_writer import AsyncBatchWriter, known_layout
from flotta._async.commits.transactions import answer_to
from flotta._async.indexes.class_checks import check_class
from flotta._core import arguments
from flotta._core.batch_plan import BatchLimits, Layout, Result, layout_in
from flotta._core.error_fields import with_info
from flotta._core.expiry import Expiry, expiries_by_key
from flotta._core.messages import raise_unless_ok
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.retries import nothing_written
from flotta._core.transactions.txn_routing import is_refused_as_spread
from flotta.errors import AlreadyExistsError, InvalidArgumentError, PayloadTooLargeError, PreconditionFailedError
from flotta.models import Duration, Instant

ATOMIC_BYTES_MAX = 4 << 20  # of a transaction across shards
# The reasons of refusals that do not concern the entries.
_NOT_ACROSS_SHARDS = (
    ErrorReason.SEVERAL_SHARDS,
    ErrorReason.TOO_MANY_SHARDS,
    ErrorReason.CROSS_SHARD_DISABLED,
    ErrorReason.IS_MIRROR,
)
_ADVICE = "Nothing was written. To write each shard separately, pass atomic=False"
_EXISTS = "if_absent was set, and at least one of the keys exists"


async def put_many(
    calls: AsyncCalls,
    entries: Mapping[Any, Any],
    expiry: Expiry,
    times: Mapping[Any, Instant | None] | None,
    if_absent: bool,
    atomic: bool,
    timeout_ms: Duration | None,
) -> None:
    """Write the entries. `times`: the expiry time of each key; `expiry` applies to those without one."""
    arguments.flag("atomic", atomic)
    values = arguments.entries(entries, None if calls.values is None else calls.encode)
    own_expiries = {} if times is None else expiries_by_key(times, values)
    most = STEPS_MAX // 2 if if_absent else STEPS_MAX
    if atomic and len(values) > most:
        when = " with if_absent" if if_absent else ""
        raise InvalidArgumentError(
            f"entries has {len(values)} keys; the limit is {most}{when}. To write more, pass atomic=False",
            reason=ErrorReason.TOO_MANY_ITEMS,
        )
    attempts = calls.attempts(await check_class(calls, timeout_ms) if values else timeout_ms)

    def txn_of(keys: Iterable[bytes]) -> pb.Txn:
        txn = pb.Txn()
        add_step = txn.success.add
        for key in keys:
            own_expiries.get(key, expiry).set_put(add_step(), key, values[key])
            if if_absent:
                txn.compares.add(key=key, relation=pb.Compare.NOT_EQUAL)
        return txn

    def size_of(key: bytes) -> int:
        return len(values[key]) + len(key) * (2 if if_absent else 1)

    if not values:
        return
    if atomic:
        await _commit_whole(calls, txn_of(values), attempts)
        return
    keys = list(values)
    layout = known_layout(calls)
    limits = BatchLimits(most, VALUE_BYTES_MAX)
    if len(keys) > most or sum(map(size_of, keys)) > limits.size or not layout.is_one_shard(keys):
        layout = await _check_entries(calls, values, attempts)
        calls = calls.continued()
    writer = AsyncBatchWriter(calls, timeout_ms, limits=limits, bisects=False, layout=layout)
    async for outcome in writer.write(keys, txn_of, size_of):
        if outcome.result is not Result.COMMITTED:
            writer.fail(outcome.error or AlreadyExistsError(_EXISTS, shard_id=outcome.response.status.shard_id))


async def _check_entries(calls: AsyncCalls, values: Mapping[bytes, bytes], attempts: Attempts) -> Layout:
    """Raise the refusal of the longest key or value, so that such a call changes no shard. Returns the present layout.
    The transaction never writes."""
    longest_key = max(values, key=len)
    never = pb.Compare(key=longest_key, target=pb.Compare.VERSION, relation=pb.Compare.LESS, version=0)
    largest = max(values, key=lambda key: len(values[key]))
    put = pb.PutStep(key=longest_key, value=values[largest])
    with nothing_written("nothing was written"):
        response = await answer_to(calls, pb.Txn(compares=[never], success=[pb.Step(put=put)]), attempts)
        try:
            raise_unless_ok(response.status)
        except InvalidArgumentError as error:
            key = largest if isinstance(error, PayloadTooLargeError) else longest_key
            error.args = (f"entries[{key!r:.80}]: {error}",)
            raise
    return layout_in(response) or Layout()


async def _commit_whole(calls: AsyncCalls, txn: pb.Txn, attempts: Attempts) -> None:
    response = await _answer_to_whole(calls, txn, copy.copy(attempts))
    raise_unless_ok(response.status)
    if not response.succeeded:
        raise AlreadyExistsError(_EXISTS, shard_id=response.status.shard_id)


async def _answer_to_whole(
    calls: AsyncCalls, txn: pb.Txn, attempts: Attempts
) -> pb.CommitResponse | pb.CrossShardResponse:
    """Raises InvalidArgumentError if the cluster cannot run `txn` as one transaction."""
    if (size := txn.ByteSize()) > ATOMIC_BYTES_MAX:
        response = await answer_to(calls, txn, attempts)
        if is_refused_as_spread(txn, response):
            problem = f"entries has {size} bytes in several shards; the limit of an atomic write is {ATOMIC_BYTES_MAX}"
            info = ErrorInfo(ErrorReason.REQUEST_TOO_LARGE, "entries", size, ATOMIC_BYTES_MAX)
            raise with_info(PayloadTooLargeError(f"{problem}. {_ADVICE}"), info)
        return response
    try:
        return await cross_shard.answer_to(calls, {calls.table or DEFAULT_TABLE: txn}, attempts)
    except (InvalidArgumentError, PreconditionFailedError) as error:
        if error.reason not in _NOT_ACROSS_SHARDS:
            raise
        raise InvalidArgumentError(
            f"entries cannot be written atomically: {error}. {_ADVICE}", shard_id=error.shard_id, reason=error.reason
        ) from error
