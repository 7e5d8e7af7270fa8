"""Replicas with unreadable rows are rebuilt while the others serve requests."""

from __future__ import annotations

import contextlib
import gc
from pathlib import Path
from typing import Any

import grpc.aio
import pytest
from flotta_cluster.error_info import ErrorReason
from flotta_proto.flotta import storage_pb2, storage_pb2_grpc
from flotta_proto.flotta.cross_shard_pb2 import Prepare, Verdict
from flotta_proto.flotta.txn_pb2 import Txn
from flotta_storage.upkeep.repairs import ReplicaRepairs

from tests.harness.refusals import code_and_reason, has_reason, refused_for
from tests.harness.refusals import refusal_transcript as refusal_transcript
from tests.integration.storage.replica_steps import THREE, equal_digests, fill
from tests.integration.storage.storage_cluster import METADATA, OK, Cluster, Code, delete, get, put

ROWS = 400


def corrupt_files(folder: Path, begin: float, end: float) -> None:
    """Flip all bits of a stretch of the largest table file of a node that is stopped."""
    gc.collect()  # errors of reads keep views, and these the directory, until then; a process takes them with it
    table = max((folder / "rocks").glob("*.sst"), key=lambda path: path.stat().st_size)
    content = bytearray(table.read_bytes())
    first, last = int(len(content) * begin), int(len(content) * end)
    content[first:last] = bytes(byte ^ 255 for byte in content[first:last])
    table.write_bytes(content)


async def lead(cluster: Cluster, node_id: str) -> None:
    """Have a node lead the first shard."""

    def edit(state: object) -> None:
        cluster.coordinator.state.shards["shard-0"].detail.target_leader = node_id

    await cluster.coordinator.change(edit, ["shard-0"])
    await cluster.until(lambda: cluster.leader("shard-0") == node_id)


def scan() -> storage_pb2.Operation:
    return storage_pb2.Operation(kind=storage_pb2.SCAN, shard_id="shard-0", scan=storage_pb2.ScanRange(rows_max=10_000))


async def corrupt_node(cluster: Cluster, table: str, begin: float, end: float, *, nodes: int = 3) -> None:
    """A shard on three nodes; the third comes back with corrupt files."""
    await cluster.open(nodes)
    await cluster.create_shards(1, THREE, table=table)
    await fill(cluster, ROWS)
    await equal_digests(cluster, "shard-0", THREE)  # a follower that lags has no rows to corrupt
    await cluster.stop("node-3")
    corrupt_files(cluster.path / "node-3", begin, end)
    await cluster.start("node-3")


async def is_whole(cluster: Cluster) -> None:
    """The replica was rebuilt, and all three hold the same rows."""
    await cluster.until(lambda: repairs(cluster).renewed)
    assert "shard-0" in repairs(cluster).problem(), "it is reported for a while"
    digests = await equal_digests(cluster, "shard-0", THREE)
    assert digests[0].keys == ROWS


@pytest.mark.parametrize("table", ["default", "orders"])
async def test_scan_on_a_corrupt_leader_succeeds_and_leadership_moves(cluster: Cluster, table: str) -> None:
    await corrupt_node(cluster, table, 0.2, 0.3)
    await lead(cluster, "node-3")
    (reply,) = await cluster.execute("node-3", scan())
    assert code_and_reason(reply) == (Code.UNAVAILABLE, ErrorReason.CORRUPT)
    await cluster.until(lambda: cluster.leader("shard-0") != "node-3")
    await is_whole(cluster)


async def test_follower_that_cannot_apply_is_rebuilt(cluster: Cluster) -> None:
    await corrupt_node(cluster, "default", 0.2, 0.3)
    await fill(cluster, ROWS)
    await is_whole(cluster)


async def test_a_replica_that_cannot_be_opened_waits_for_a_snapshot(cluster: Cluster) -> None:
    await corrupt_node(cluster, "default", 0, 0.8)
    await is_whole(cluster)
    await cluster.stop("node-3")
    await cluster.start("node-3")
    await equal_digests(cluster, "shard-0", THREE)


def txn(**fields: Any) -> storage_pb2.Operation:
    value = Txn(**fields).SerializeToString()
    return storage_pb2.Operation(kind=storage_pb2.TXN, shard_id="shard-0", key=b"other", value=value)


async def check_conditions_fail(cluster: Cluster, lost: bytes) -> None:
    """No write that depends on a corrupt row takes it for absent."""
    other = [{"put": {"key": b"other"}}]
    replies = await cluster.execute(
        "node-1",
        put(lost, b"v", shard_id="shard-0", if_not_exists=True),
        delete(lost, shard_id="shard-0", if_version_equals=1),
        txn(compares=[{"key": lost, "relation": "NOT_EQUAL"}], success=other),
        txn(compares=[{"key": lost, "range_end": lost + b"0", "relation": "NOT_EQUAL"}], success=other),
        txn(success=[{"add": {"key": lost, "number": 1}}]),
    )
    assert [(reply.code, reply.info.reason) for reply in replies] == [(Code.INTERNAL, ErrorReason.CORRUPT)] * 5
    part = Txn(compares=[{"key": lost, "relation": "NOT_EQUAL"}], success=other)
    prepare = Prepare(
        attempt={"id": bytes(16)}, group=cluster.coordinator.state.shards["shard-0"].detail.group_id, txn=part
    ).SerializeToString()
    (reply,) = await cluster.execute(
        "node-1", storage_pb2.Operation(kind=storage_pb2.PREPARE, shard_id="shard-0", value=prepare)
    )
    assert Verdict.FromString(reply.value).refusal.info.reason == ErrorReason.CORRUPT
    assert [reply.code for reply in await cluster.settle_all(get(lost), get(b"other"))] == [
        Code.INTERNAL,
        Code.NOT_FOUND,
    ]


async def test_corrupt_sole_replica_still_serves_its_readable_rows(cluster: Cluster) -> None:
    await cluster.open(1)
    await cluster.create_shards(1, ["node-1"])
    await fill(cluster, ROWS)
    await cluster.stop("node-1")
    corrupt_files(cluster.path / "node-1", 0.2, 0.3)
    await cluster.start("node-1")
    keys = [b"k%d" % number for number in range(ROWS)]
    replies = await cluster.settle_all(*(get(key) for key in keys))
    lost = [key for key, reply in zip(keys, replies, strict=True) if reply.code == Code.INTERNAL]
    assert 0 < len(lost) < ROWS and {reply.code for reply in replies} == {OK, Code.INTERNAL}
    assert code_and_reason(next(reply for reply in replies if reply.code == Code.INTERNAL)) == (
        Code.INTERNAL,
        ErrorReason.CORRUPT,
    )
    notices = cluster.coordinator.notices
    await cluster.until(lambda: "no other replica has them" in notices["node-1"].get("rows-unreadable", ""))
    await check_conditions_fail(cluster, lost[0])
    readable, entry = next((key, reply) for key, reply in zip(keys, replies, strict=True) if reply.code == OK)
    accepted = (
        put(readable, b"v", shard_id="shard-0", if_version_equals=entry.version),
        txn(success=[{"put": {"key": lost[0]}}]),
    )
    assert [reply.code for reply in await cluster.execute("node-1", *accepted)] == [OK, OK]
    written = await cluster.settle_all(*(put(key, b"new") for key in keys))
    assert {reply.code for reply in written} == {OK}
    assert {reply.value for reply in await cluster.settle_all(*(get(key) for key in lost))} == {b"new"}


async def test_shard_with_both_replicas_corrupt_accepts_writes(cluster: Cluster) -> None:
    """The follower is not given up for a copy, because the leader cannot send all rows."""
    both = ["node-1", "node-2"]
    await cluster.open(2)
    await cluster.create_shards(1, both)
    await fill(cluster, ROWS)
    await equal_digests(cluster, "shard-0", both)
    for node_id in both:
        await cluster.stop(node_id)
        corrupt_files(cluster.path / node_id, 0.2, 0.3)
    for node_id in both:
        await cluster.start(node_id)
    for node_id in both:
        with pytest.raises(grpc.aio.AioRpcError, match="rows cannot be read", check=has_reason(ErrorReason.CORRUPT)):
            await cluster.digests("shard-0", [node_id])
    notices = cluster.coordinator.notices
    await cluster.until(
        lambda: any("the leader of its shard has" in notices[one].get("rows-unreadable", "") for one in both)
    )
    (reply,) = await cluster.settle_all(put(b"new", b"value"))
    assert reply.code == OK


async def test_snapshots_and_backups_avoid_a_corrupt_leader(cluster: Cluster) -> None:
    await corrupt_node(cluster, "default", 0.2, 0.3, nodes=4)
    await lead(cluster, "node-3")
    backups = storage_pb2_grpc.BackupsStub(cluster.channel("node-3"))
    with refused_for(ErrorReason.CORRUPT, grpc.aio.AioRpcError):
        async for _ in backups.Dump(storage_pb2.DumpRequest(shard_id="shard-0"), metadata=METADATA):
            pass
    await cluster.set_targets("shard-0", ["node-1", "node-3", "node-4"])
    await cluster.until(lambda: cluster.voters("shard-0") == {"node-1", "node-3", "node-4"})
    await cluster.until(lambda: repairs(cluster).renewed)
    assert (await equal_digests(cluster, "shard-0", ["node-1", "node-3", "node-4"]))[0].keys == ROWS


@pytest.mark.parametrize("leads", [False, True])
async def test_corrupt_shard_splits_and_merges(cluster: Cluster, leads: bool) -> None:
    await corrupt_node(cluster, "default", 0.2, 0.3)
    if leads:
        await lead(cluster, "node-3")
    await cluster.split(2)
    await cluster.split_done(2)
    for shard_id in ("shard-0", "shard-1"):
        assert (await equal_digests(cluster, shard_id, THREE))[0].keys > 0
    await cluster.stop("node-3")
    corrupt_files(cluster.path / "node-3", 0.2, 0.3)
    await cluster.start("node-3")
    await cluster.merge(1)
    await cluster.merge_done(1)
    with contextlib.suppress(grpc.aio.AioRpcError):  # if nothing has hit the corruption yet, this does
        await cluster.digests("shard-0", ["node-3"])
    await cluster.until(lambda: found(cluster) and not corrupt_count(cluster))
    assert (await equal_digests(cluster, "shard-0", THREE))[0].keys == ROWS


def found(cluster: Cluster) -> int:
    """Replicas of the third node that were found corrupt since its start."""
    return repairs(cluster).found


def corrupt_count(cluster: Cluster) -> int:
    """The number of replicas to be rebuilt."""
    return repairs(cluster).open


def repairs(cluster: Cluster) -> ReplicaRepairs:
    backend = cluster.nodes["node-3"].backend
    assert backend is not None and backend.repairs is not None
    return backend.repairs
