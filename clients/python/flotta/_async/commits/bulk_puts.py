"""`put_many`: one transaction, or with `atomic=False` one for each shard.

Invariant: keys are divided only by a layout that the cluster has reported during the same call. A remembered one may be
from before a merge, and would then put the keys of one shard into several transactions.
"""

from __future__ import annotations

import copy
from collections.abc import Collection, Mapping
from functools import partial
from typing import Any

from flotta_cluster.error_info import Effect, ErrorInfo, ErrorReason
from flotta_cluster.hashing import DEFAULT_TABLE, hashed_parts, key_hash, table_key_hash, table_of
from flotta_cluster.requests.request_limits import VALUE_BYTES_MAX
from flotta_cluster.requests.txn_checks import STEPS_MAX
from flotta_proto.flotta import txn_pb2 as pb
from flotta_proto.kvdb.gateway_pb2 import Status

from flotta._async.calls import AsyncCalls
from flotta._async.commits import cross_shard
from flotta._async.commits.transactions import COMMIT, answer_to, until_known
from flotta._async.indexes.class_checks import check_class
from flotta._async.primitives import run_all
from flotta._core import arguments
from flotta._core.error_fields import as_partial, with_info
from flotta._core.expiry import Expiry, expiries_by_key
from flotta._core.messages import raise_unless_ok
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.retries import nothing_written
from flotta._core.transactions.txn_routing import is_refused_as_spread
from flotta.errors import (
    AlreadyExistsError,
    FlottaError,
    InvalidArgumentError,
    PayloadTooLargeError,
    PreconditionFailedError,
)
from flotta.models import Duration, Instant

SHARDS_AT_ONCE = 16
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
    if len(values) > most:
        when = " with if_absent" if if_absent else ""
        raise InvalidArgumentError(
            f"entries has {len(values)} keys; the limit is {most}{when}", reason=ErrorReason.TOO_MANY_ITEMS
        )
    attempts = calls.attempts(await check_class(calls, timeout_ms) if values else timeout_ms)

    def txn_of(keys: Collection[bytes]) -> pb.Txn:
        txn = pb.Txn()
        add_step = txn.success.add
        for key in keys:
            own_expiries.get(key, expiry).set_put(add_step(), key, values[key])
            if if_absent:
                txn.compares.add(key=key, relation=pb.Compare.NOT_EQUAL)
        return txn

    async def write(keys: list[bytes]) -> list[list[bytes]] | FlottaError:
        """The keys by shard, if they are in several: a rejection reports the number of shards."""
        try:
            request = pb.CommitRequest(table=calls.table, txn=txn_of(keys))
            response: pb.CommitResponse = await until_known(calls, COMMIT, request, copy.copy(attempts), writes=True)
            if response.status.code == Status.INVALID_ARGUMENT and len(by_shard := _divide(keys, response)) > 1:
                _remember_layout(calls, response)
                return by_shard
            raise_unless_ok(response.status)
        except FlottaError as error:
            return error
        if not response.succeeded:
            return AlreadyExistsError(_EXISTS, shard_id=response.status.shard_id)
        return []

    if not values:
        return
    if atomic:
        await _commit_whole(calls, txn_of(values), attempts)
        return
    groups = await _first_groups(calls, values, attempts)
    has_written = False
    while groups:
        outcomes = await run_all([partial(write, keys) for keys in groups[:SHARDS_AT_ONCE]])
        attempts = calls.continued(attempts.flow).attempts(timeout_ms)  # for the next shards
        has_written = has_written or [] in outcomes
        if errors := [outcome for outcome in outcomes if isinstance(outcome, FlottaError)]:
            worst = max(errors, key=lambda error: error.effect is Effect.UNKNOWN)  # doubt must not be hidden
            raise as_partial(worst) if has_written else worst
        groups = groups[SHARDS_AT_ONCE:] + [keys for split in outcomes if isinstance(split, list) for keys in split]


async def _first_groups(calls: AsyncCalls, values: Mapping[bytes, bytes], attempts: Attempts) -> list[list[bytes]]:
    """The keys by shard, if they were in several by the last known layout. Otherwise all keys together."""
    keys = list(values)
    layout = calls.cluster.layouts.get(calls.table or DEFAULT_TABLE)
    if layout is None or _are_in_one_shard(keys, *layout):
        return [keys]
    if sum(map(len, keys)) + sum(map(len, values.values())) > VALUE_BYTES_MAX:
        return [keys]  # the limit of a request applies to the whole call
    with nothing_written("nothing was written"):
        response = await answer_to(calls, _dry_run(values), copy.copy(attempts))
        attempts.has_begun = True
        if response.status.code in (Status.INVALID_ARGUMENT, Status.PAYLOAD_TOO_LARGE):
            return [keys]  # their refusal names the right entry
        raise_unless_ok(response.status)
    _remember_layout(calls, response)
    return _divide(keys, response)


def _dry_run(values: Mapping[bytes, bytes]) -> pb.Txn:
    """A transaction that never writes, and whose response has the present layout. It is refused if any key or value is
    too long, so such a call changes no shard."""
    key = max(values, key=len)
    never = pb.Compare(key=key, target=pb.Compare.VERSION, relation=pb.Compare.LESS, version=0)
    put = pb.PutStep(key=key, value=max(values.values(), key=len))
    return pb.Txn(compares=[never], success=[pb.Step(put=put)])


def _are_in_one_shard(keys: list[bytes], table_id: str, shard_count: int) -> bool:
    if shard_count <= 1:
        return True
    first = table_key_hash(table_id, keys[0]) % shard_count
    return all(table_key_hash(table_id, key) % shard_count == first for key in keys)


def _divide(keys: list[bytes], response: pb.CommitResponse) -> list[list[bytes]]:
    """The keys by shard, in the layout that the response reports."""
    shard_count = response.shard_count
    if shard_count <= 1:
        return [keys]
    by_shard: dict[int, list[bytes]] = {}
    for key, hashed in zip(keys, hashed_parts(table_of(response.status.shard_id), keys), strict=True):
        by_shard.setdefault(key_hash(hashed) % shard_count, []).append(key)
    return list(by_shard.values())


def _remember_layout(calls: AsyncCalls, response: pb.CommitResponse) -> None:
    table_id = table_of(response.status.shard_id)
    cross_shard.note_layout(calls.cluster, calls.table or DEFAULT_TABLE, table_id, response.shard_count)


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
