"""Commits transactions without reads. Those of one turn of the event loop share a request.

They must write different keys of the same shards, and have equal timeouts. A transaction commits alone if it has a
`request_id`, `if_absent`, `t.ack`, or a job with a group or `dedup`. It also does if OpenTelemetry records its trace,
if its table has a unique index, or if the client's `token` is a function.

Invariant: a shared commit waits only for shards that all its transactions need. At a lock or a refusal, each continues
alone.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import cast

from flotta_cluster.hashing import table_of
from flotta_cluster.requests.request_limits import SIMPLE_TXN_ITEMS_MAX
from flotta_proto.flotta import txn_pb2 as pb
from flotta_proto.kvdb.gateway_pb2 import Status

from flotta._async.calls import AsyncCalls
from flotta._async.commits import cross_shard
from flotta._async.commits.shared_commits import CommitMember, SharedCommit
from flotta._async.connections import Cluster
from flotta._core.messages import raise_unless_ok
from flotta._core.request_ids import WriteIds
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.retries import RetryPolicy
from flotta._core.transactions.txn_accesses import TableAccesses
from flotta._core.transactions.txn_routing import shards_of


async def commit_blind(
    calls: AsyncCalls,
    cluster: Cluster,
    txns: Mapping[str, pb.Txn],
    tables: Mapping[str, TableAccesses],
    attempts: Attempts,
) -> bool:
    """Commit `txns`, which are the writes of `tables`. Returns whether they were committed."""
    batcher = cluster.batcher
    if batcher.is_enabled and batcher.open_commits > 1 and calls.ids is not None:
        places = [(name, key) for name in txns for key in tables[name].written]
        member = CommitMember(calls, txns, attempts, len(places), sum(map(pb.Txn.ByteSize, txns.values())), places)
        shards = shards_of(places, cluster.layouts)
        if shards is not None and await _BlindCommit.share(batcher, shards, member) is not None:
            return True
    response = await cross_shard.answer_to(calls, txns, attempts)
    raise_unless_ok(response.status)
    if batcher.is_enabled and isinstance(response, pb.CommitResponse):
        (name,) = txns
        cross_shard.note_layout(cluster, name, table_of(response.status.shard_id), response.shard_count)
    return response.succeeded


class _BlindCommit(SharedCommit[pb.CrossShardResponse]):
    """The shared commit of transactions that have read nothing."""

    ITEMS_MAX = min(256, SIMPLE_TXN_ITEMS_MAX)
    BYTES_MAX = 60 << 10  # so that the request fits in a pipeline

    def __init__(self, first: CommitMember) -> None:
        super().__init__(first)
        layouts = first.calls.cluster.layouts  # they may change before the commit is sent
        self._shard_count = len(shards_of(first.places, layouts) or ())
        self._home_id, _ = layouts[next(iter(first.txns))]

    async def commit(self, calls: AsyncCalls, txns: Mapping[str, pb.Txn], attempts: Attempts) -> pb.CrossShardResponse:
        ids = cast("WriteIds", calls.ids)
        request = pb.CrossShardRequest(shared_shards=self._shard_count)
        request.ctx.request_id = ids.new()
        for name, txn in txns.items():
            request.tables.add(name=name).txn.CopyFrom(txn)
        retry_fields = cross_shard.retry_fields_of(self._home_id)
        sent_s = time.monotonic()
        response: pb.CrossShardResponse = await calls.cluster.exchange(
            cross_shard.COMMIT_ACROSS, request, attempts, retry=RetryPolicy(changes=True, fields_in_doubt=retry_fields)
        )
        ids.heard(response)
        if attempts.in_doubt and response.status.code == Status.RATE_LIMITED:
            response = await cross_shard.retry_in_doubt(calls, request, attempts, retry_fields)
        raise_unless_ok(response.status)
        cross_shard.note_tables(calls.cluster, txns, response, sent_s)
        return response
