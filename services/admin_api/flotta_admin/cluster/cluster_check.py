"""Checks that the replicas of each shard hold the same rows, request ids and indexes, by comparing digests. Shards that
wait for their parent's split, and those of tables that are being dropped, are left out.

A digest describes a replica at one index of the log, and only digests at the same index can be compared. So replicas at
different indexes are asked again after a pause. A shard whose replicas all answer, but do not reach the same index
within `TRIES` attempts, is BUSY, which is not an error. The answer also has the problems of the shard map
(`map_checks.py`).
"""

from __future__ import annotations

import asyncio
from typing import Final

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import PreconditionFailed
from flotta_cluster.hashing import table_of
from flotta_cluster.health.replica_comparison import difference_between
from flotta_cluster.tables.table_records import tables_of
from flotta_proto.flotta import storage_pb2
from flotta_proto.kvdb import coordinator_pb2
from tenacity import RetryError, TryAgain, retry, retry_if_exception_type, stop_after_attempt, wait_fixed

from flotta_admin.cluster import map_checks
from flotta_admin.cluster.convert import natural_key
from flotta_admin.cluster.coordinator import CoordinatorClient
from flotta_admin.cluster.node_clients import NodeCommands
from flotta_admin.models.checks import Check, CheckedReplica, CheckedShard

TRIES: Final = 12
PAUSE_S: Final = 0.25
SHARDS_AT_ONCE: Final = 2


async def check(coordinators: CoordinatorClient, orders: NodeCommands) -> Check:
    state = await coordinators.state(all_tables=True)
    if not state.shards:
        raise PreconditionFailed(
            "the cluster has no shards yet: run `flotta init`, or POST /admin/config/shard-init",
            ErrorInfo(ErrorReason.NO_SHARDS),
        )
    names = {table.table_id: table.name for table in tables_of(state)}  # without those that are being dropped
    wanted = [
        shard_id
        for shard_id, record in state.shards.items()
        if record.detail.phase != coordinator_pb2.ShardDetail.AWAITED and table_of(shard_id) in names
    ]
    slots = asyncio.Semaphore(SHARDS_AT_ONCE)

    async def check_one(shard_id: str) -> CheckedShard | None:
        async with slots:
            return await _check_shard(coordinators, orders, shard_id, names[table_of(shard_id)])

    looked = await asyncio.gather(*(check_one(shard_id) for shard_id in sorted(wanted, key=natural_key)))
    shards = [shard for shard in looked if shard is not None]
    wrong = [f"{shard.shard_id}: {shard.text}" for shard in shards if shard.state in ("DIFFER", "SILENT")]
    return Check(
        map_version=state.map_version,
        problems=[*map_checks.inconsistencies(state), *wrong, *map_checks.troubles(state)],
        shards=shards,
    )


async def _check_shard(
    coordinators: CoordinatorClient, orders: NodeCommands, shard_id: str, table: str
) -> CheckedShard | None:
    """None if the shard's table was dropped meanwhile."""
    text = "this shard is no longer in the map"
    checked = CheckedShard(shard_id=shard_id, table=table, state="SILENT", text=text, replicas=[])

    @retry(retry=retry_if_exception_type(TryAgain), stop=stop_after_attempt(TRIES), wait=wait_fixed(PAUSE_S))
    async def compare() -> CheckedShard | None:
        nonlocal checked
        state = await coordinators.state(all_tables=True)
        if table_of(shard_id) not in {record.table_id for record in tables_of(state)}:
            return None
        if shard_id in state.shards:
            checked = _judged(shard_id, table, await _digests(state, orders, shard_id))
            if checked.state not in ("AGREE", "DIFFER"):
                raise TryAgain
        return checked

    try:
        return await compare()
    except RetryError:
        return checked


async def _digests(
    state: coordinator_pb2.ClusterState, orders: NodeCommands, shard_id: str
) -> dict[str, storage_pb2.ReplicaDigest | str]:
    """The digest of each replica, or why there is none, by node."""
    placed = [replica.node_id for replica in state.shards[shard_id].detail.members if replica.node_id in state.nodes]
    answers = await asyncio.gather(*(orders.digest(state.nodes[node_id].address, shard_id) for node_id in placed))
    return {node_id: _own(state, node_id, answer) for node_id, answer in zip(placed, answers, strict=True)}


def _own(
    state: coordinator_pb2.ClusterState, node_id: str, answer: storage_pb2.ReplicaDigest | str
) -> storage_pb2.ReplicaDigest | str:
    """The answer if it comes from this node. The address of a lost node may belong to another by now."""
    if isinstance(answer, str):
        return answer
    number = map_checks.node_number(answer.replica_id)
    if number == state.nodes[node_id].detail.node_num:
        return answer
    names = {node.detail.node_num: name for name, node in state.nodes.items()}
    return f"{names.get(number, 'another node')} answers at {state.nodes[node_id].address}, not {node_id}"


def _judged(shard_id: str, table: str, answers: dict[str, storage_pb2.ReplicaDigest | str]) -> CheckedShard:
    replicas = [_replica(node_id, answer) for node_id, answer in sorted(answers.items())]
    digests = {node_id: answer for node_id, answer in answers.items() if not isinstance(answer, str)}
    silent = [replica for replica in replicas if replica.wrong]
    state = "AGREE"
    text = "all replicas hold the same rows"
    if difference := difference_between(digests):
        state = "DIFFER"
        text = difference
    elif silent or not digests:
        reasons = ", ".join(f"{replica.node_id}: {replica.wrong}" for replica in silent) or "it has no replica"
        state = "SILENT"
        text = f"not every replica responded ({reasons})"
    elif len({digest.applied_index for digest in digests.values()}) > 1:
        state = "BUSY"
        text = "concurrent writes kept its replicas at different log positions; check again under a lighter write load"
    return CheckedShard(shard_id=shard_id, table=table, state=state, text=text, replicas=replicas)


def _replica(node_id: str, answer: storage_pb2.ReplicaDigest | str) -> CheckedReplica:
    if isinstance(answer, str):
        return CheckedReplica(node_id=node_id, applied_index=0, keys=0, sha256="", wrong=answer)
    return CheckedReplica(
        node_id=node_id,
        applied_index=answer.applied_index,
        keys=answer.keys,
        sha256=answer.sha256.hex(),
        wrong="",
    )
