"""Decides whether a transaction spans shards, and which of its keys comes first. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import chain

from flotta_cluster.hashing import has_tags, is_within_one_tag, key_with_tag, table_key_hash, table_of
from flotta_proto.flotta import txn_pb2 as pb
from flotta_proto.kvdb.gateway_pb2 import Status

Shards = tuple[tuple[str, int], ...]
"""Tables and indexes of shards. The first one decides, and the others are sorted."""


def participant_txn(txn: pb.Txn, *, reorder: bool) -> pb.Txn:
    """Drop the get step, which can only be the last. `reorder`: put the compares of written keys first. The shard of
    the first key decides, and logs an entry in any case."""
    has_get = bool(txn.success) and txn.success[-1].HasField("get")
    if not has_get and len(txn.compares) < 2:
        return txn
    steps = txn.success[:-1] if has_get else txn.success[:]
    written = set(map(step_key, steps)) if reorder else ()
    return pb.Txn(compares=sorted(txn.compares, key=lambda compare: compare.key not in written), success=steps)


def begins_with_written_key(txn: pb.Txn) -> bool:
    return not txn.compares or txn.compares[0].key in map(step_key, txn.success)


def home_rank(txn: pb.Txn, *, has_queries: bool) -> tuple[bool, ...]:
    """The table with the least rank should decide. The deciding shard takes no lock, and that of a query would cover a
    whole shard. A lock on a counter would make all its writers queue."""
    has_adds = bool(txn.success) and txn.success[0].HasField("bounded_add")  # they come first
    return not has_adds, not has_queries, not begins_with_written_key(txn), not txn.success


def any_key(table: pb.CrossShardRequest.Table) -> bytes:
    """A valid key in a shard that the transaction needs anyway. The table has a step or a query."""
    if table.txn.success:
        return step_key(table.txn.success[0])
    tag = table.queries[0].tag
    return key_with_tag(tag) if tag else b"!"  # a query without a tag needs all shards


def step_key(step: pb.Step) -> bytes:
    return (
        step.put.key
        or step.delete.key
        or step.bounded_add.key
        or step.put_until.key
        or step.get.key
        or step.rewrite.key
        or step.put_unless.key
    )


def spans_shards(txn: pb.Txn, table_id: str, shard_count: int) -> bool:
    if shard_count <= 1:
        return False
    ranges = (compare for compare in txn.compares if compare.HasField("range_end"))
    if not all(has_tags(table_id) and is_within_one_tag(scan.key, scan.range_end) for scan in ranges):
        return True
    keys = chain((compare.key for compare in txn.compares), map(step_key, txn.success))
    shards = (table_key_hash(table_id, key) % shard_count for key in keys)
    first = next(shards)
    return any(shard != first for shard in shards)


def shards_of(places: Iterable[tuple[str, bytes]], layouts: Mapping[str, tuple[str, int]]) -> Shards | None:
    """None: the layout of a table is not known yet."""
    shards: dict[tuple[str, int], None] = {}
    for table, key in places:
        if table not in layouts:
            return None
        table_id, shard_count = layouts[table]
        index = table_key_hash(table_id, key) % shard_count if shard_count > 1 else 0
        shards[table, index] = None
    home, *others = shards
    return home, *sorted(others)


def is_refused_as_spread(txn: pb.Txn, response: pb.CommitResponse) -> bool:
    status = response.status
    return status.code == Status.INVALID_ARGUMENT and spans_shards(txn, table_of(status.shard_id), response.shard_count)
