"""`put_many`: one transaction if the cluster can run it, and otherwise one for each shard."""

from __future__ import annotations

import copy
from collections.abc import Mapping
from functools import partial
from typing import Any

from flotta_cluster.hashing import DEFAULT_TABLE, table_key_hash, table_of
from flotta_cluster.requests.txn_checks import STEPS_MAX
from flotta_proto.flotta import txn_pb2 as pb
from flotta_proto.kvdb.gateway_pb2 import Status

from flotta._async.calls import AsyncCalls
from flotta._async.commits import cross_shard
from flotta._async.commits.transactions import answer_to
from flotta._async.indexes.class_checks import check_class
from flotta._async.primitives import run_all
from flotta._core import arguments
from flotta._core.attempts import Attempts
from flotta._core.messages import raise_unless_ok
from flotta._core.retries import nothing_written
from flotta.errors import (
    AlreadyExistsError,
    DuplicateError,
    FlottaError,
    InvalidArgumentError,
    OutcomeUnknownError,
    PreconditionFailedError,
    UnavailableError,
)
from flotta.models import Duration, Get

SHARDS_AT_ONCE = 16
ATOMIC_BYTES_MAX = 4 << 20  # of a transaction across shards
_NOT_ACROSS_SHARDS = ("must be in one shard", "shards; the limit is")  # in refusals that do not concern the entries
_EXISTS = "if_absent was set, and at least one of the keys exists"


async def put_many(
    calls: AsyncCalls,
    entries: Mapping[Any, Any],
    ttl_ms: Duration,
    if_absent: bool,
    atomic: bool,
    timeout_ms: Duration | None,
) -> None:
    ttl = arguments.ttl_ms(ttl_ms)
    values = arguments.entries(entries, None if calls.values is None else calls.encode)
    most, when = (STEPS_MAX // 2, " with if_absent") if if_absent else (STEPS_MAX, "")
    if len(values) > most:
        raise InvalidArgumentError(f"entries has {len(values)} keys; the limit is {most}{when}")
    if values:
        timeout_ms = await check_class(calls, timeout_ms)
    attempts = calls.attempts(timeout_ms)

    def txn_of(keys: list[bytes]) -> pb.Txn:
        puts = [pb.Step(put=pb.PutStep(key=key, value=values[key], ttl_ms=ttl)) for key in keys]
        absent = [pb.Compare(key=key, relation=pb.Compare.NOT_EQUAL) for key in keys] if if_absent else []
        return pb.Txn(compares=absent, success=puts)

    async def write(keys: list[bytes]) -> list[list[bytes]] | FlottaError:
        """The keys by shard, if they are in several: a rejection reports the number of shards."""
        try:
            response = await answer_to(calls, txn_of(keys), copy.copy(attempts))
            count = response.shard_count
            shard_id = response.status.shard_id
            if response.status.code == Status.INVALID_ARGUMENT and count > 1 and len(keys) > 1:
                by_shard: dict[int, list[bytes]] = {}
                for key in keys:
                    by_shard.setdefault(table_key_hash(table_of(shard_id), key) % count, []).append(key)
                if len(by_shard) > 1:
                    return list(by_shard.values())
            raise_unless_ok(response.status)
        except FlottaError as error:
            return error
        if not response.succeeded:
            return AlreadyExistsError(_EXISTS, shard_id=shard_id)
        return []

    if not values or (atomic and await _commit_whole(calls, txn_of(list(values)), attempts)):
        return
    groups = [list(values)]
    while groups:
        outcomes = await run_all([partial(write, keys) for keys in groups[:SHARDS_AT_ONCE]])
        if errors := [outcome for outcome in outcomes if isinstance(outcome, FlottaError)]:
            raise max(errors, key=lambda error: isinstance(error, OutcomeUnknownError))  # doubt must not be hidden
        groups = groups[SHARDS_AT_ONCE:] + [keys for split in outcomes if isinstance(split, list) for keys in split]


async def _commit_whole(calls: AsyncCalls, txn: pb.Txn, attempts: Attempts) -> bool:
    """False: nothing was written, because the cluster cannot run this as one transaction."""
    while txn.ByteSize() <= ATOMIC_BYTES_MAX:
        try:
            response = await cross_shard.answer_to(calls, {calls.table or DEFAULT_TABLE: txn}, copy.copy(attempts))
        except DuplicateError:
            raise
        except (InvalidArgumentError, PreconditionFailedError) as error:
            if isinstance(error, PreconditionFailedError) or any(text in str(error) for text in _NOT_ACROSS_SHARDS):
                break  # such as a mirror, or an older release
            raise
        raise_unless_ok(response.status)
        if response.succeeded:
            return True
        heads = [Get(compare.key, head_only=True) for compare in txn.compares]
        reads = calls.part_of(attempts.admission)
        with nothing_written():  # across shards, an older release also reports a locked key as a conflict
            if isinstance(response, pb.CommitResponse) or any(await reads.each(heads, lambda: attempts.left_s() * 1e3)):
                raise AlreadyExistsError(_EXISTS, shard_id=response.status.shard_id)
        if not await calls.cluster.rest(attempts):
            raise UnavailableError("nothing was written: other transactions kept some of the keys locked")
    return False
