"""Dumping rows from one shard and loading them into another, on nodes in this process."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import grpc.aio
import pytest
from flotta_cluster.error_info import ErrorReason
from flotta_cluster.errors import AlreadyExists, InvalidArgument, NotFound, NotLeader, PreconditionFailed, ServiceError
from flotta_cluster.grpc_errors import from_rpc_error
from flotta_cluster.hashing import shard_index
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.flotta.storage_pb2_grpc import BackupsStub
from flotta_proto.kvdb.coordinator_pb2 import TableOptions
from flotta_runtime.saved_rows import SavedRow, encode_row, read_rows

from tests.harness.refusals import refusal_transcript as refusal_transcript
from tests.harness.refusals import refused_for
from tests.integration.storage.storage_cluster import METADATA, OK, Cluster, delete, get, put

NODES = ["node-1", "node-2", "node-3"]
RESTORING = TableOptions(read_only=True, restoring=True)


@pytest.fixture
async def opened(cluster: Cluster) -> AsyncIterator[Cluster]:
    await cluster.open(3)
    await cluster.create_shards(1, NODES)
    yield cluster


@pytest.fixture
async def single(cluster: Cluster) -> Cluster:
    await cluster.open(1)
    await cluster.create_shards(1, ["node-1"])
    return cluster


async def dump(cluster: Cluster, node_id: str, shard_id: str = "shard-0") -> tuple[pb.DumpHead, list[SavedRow]]:
    stub = BackupsStub(cluster.channel(node_id))
    parts = [part async for part in stub.Dump(pb.DumpRequest(shard_id=shard_id), metadata=METADATA, timeout=30)]
    assert [parts[0].WhichOneof("part"), parts[-1].WhichOneof("part")] == ["head", "end"]
    assert max((len(part.rows) for part in parts), default=0) <= 256 << 10
    rows = list(read_rows(b"".join(part.rows for part in parts[1:-1])))
    assert (parts[-1].end.rows, parts[-1].end.row_bytes) == (len(rows), sum(row.size for row in rows))
    return parts[0].head, rows


async def load(
    cluster: Cluster, node_id: str, rows: list[SavedRow], group_time_ms: int, shard_id: str = "shard-0"
) -> int:
    stub = BackupsStub(cluster.channel(node_id))
    encoded = b"".join(map(encode_row, rows))
    request = pb.LoadRequest(shard_id=shard_id, rows=encoded, group_time_ms=group_time_ms)
    try:
        return (await stub.Load(request, metadata=METADATA, timeout=30)).rows
    except grpc.aio.AioRpcError as error:
        raise from_rpc_error(error) from error


async def test_every_replica_dumps_what_was_acknowledged_before(opened: Cluster) -> None:
    values = {b"key-%d" % n: b"v" * (n * 997 % 40_000) for n in range(60)}
    replies = await opened.settle_all(*(put(key, value) for key, value in values.items()), put(b"gone", b"x"))
    assert all(reply.code == OK for reply in replies)
    await opened.settle(delete(b"gone"), put(b"short", b"x", ttl_ms=1))
    written = dict(zip(values, replies, strict=False))
    for node_id in NODES:
        head, rows = await dump(opened, node_id)
        assert (head.shard_id, head.table, head.shard_index, head.shard_count, head.epoch) == (
            *("shard-0", "default", 0, 1),
            1,
        )
        by_key = {row.key: row for row in rows if row.key != b"short"}  # expired or not, as group time has it
        assert {key: row.value for key, row in by_key.items()} == values
        assert {key: row.version for key, row in by_key.items()} == {key: r.version for key, r in written.items()}
        assert max(row.version for row in rows) <= head.revision == head.applied_index
        assert max(row.update_ms for row in rows) <= head.group_time_ms


async def test_value_larger_than_a_chunk_is_dumped_whole(single: Cluster) -> None:
    large = bytes(range(256)) * 20_000
    await single.settle(put(b"large", large), put(b"small", b"x"))
    _, rows = await dump(single, "node-1")
    assert {row.key: row.value for row in rows} == {b"large": large, b"small": b"x"}


async def test_only_the_leader_loads_rows_and_retries_are_safe(opened: Cluster) -> None:
    await opened.settle(*(put(b"filler", b"%d" % n) for n in range(9)), delete(b"filler"))  # revisions above the rows'
    rows = [SavedRow(b"a", b"1", 1, 10, 20, 0), SavedRow(b"b", b"2", 2, 10, 20, 0)]
    leader = opened.leader("shard-0")
    follower = next(name for name in NODES if name != leader)
    with pytest.raises(NotLeader) as refused:
        await load(opened, follower, rows, 20)
    assert refused.value.leader_hint == opened.nodes[leader].address
    assert await load(opened, leader, rows, 20) == 2
    assert await load(opened, leader, rows, 20) == 0
    (reply,) = await opened.settle(get(b"a"))
    assert (reply.value, reply.version, reply.create_time_ms, reply.update_time_ms) == (b"1", 1, 10, 20)
    for node_id in NODES:
        assert (await dump(opened, node_id))[1] == rows


async def test_rejected_load_changes_nothing(single: Cluster) -> None:
    await single.settle(put(b"taken", b"mine"))
    leader = single.leader("shard-0")
    before = (await dump(single, leader))[1]
    bad: list[tuple[list[SavedRow], int, str, type[ServiceError], str]] = [
        ([SavedRow(b"taken", b"other", 1, 1, 1, 0)], 1, "shard-0", AlreadyExists, "b?'taken' already has"),
        ([SavedRow(b"new", b"v", 1 << 40, 1, 1, 0)], 1, "shard-0", PreconditionFailed, "above the revision"),
        ([], 1, "shard-0", InvalidArgument, "rows: at least one row is needed"),
        ([SavedRow(b"k", b"v", 1, 1, 9, 0)], 8, "shard-0", InvalidArgument, "group_time_ms: it is 8"),
        ([SavedRow(b"k", b"v", 0, 1, 1, 0)], 8, "shard-0", InvalidArgument, "rows: a row has version 0"),
        ([SavedRow(b"k", b"v", 1, 1, 1, 0)], 8, "shard-9", NotFound, "no replica of shard-9"),
    ]
    for rows, group_time_ms, shard_id, kind, complaint in bad:
        with pytest.raises(kind, match=complaint):
            await load(single, leader, rows, group_time_ms, shard_id)
        assert (await dump(single, leader))[1] == before, complaint


async def test_a_dump_of_an_unknown_shard_is_not_found(cluster: Cluster, tmp_path: Path) -> None:
    await cluster.open(1)
    stub = BackupsStub(cluster.channel("node-1"))
    with pytest.raises(grpc.aio.AioRpcError) as refused:
        async for _ in stub.Dump(pb.DumpRequest(shard_id="shard-7"), metadata=METADATA, timeout=30):
            pass
    assert isinstance(from_rpc_error(refused.value), NotFound)


async def written(cluster: Cluster, shard_id: str, *, to_the_end: bool = False) -> bool:
    stub = BackupsStub(cluster.channel(cluster.leader(shard_id)))
    request = pb.WrittenRequest(shard_id=shard_id, to_the_end=to_the_end)
    return (await stub.Written(request, metadata=METADATA, timeout=30)).written


async def test_shard_knows_whether_it_was_ever_written_to(single: Cluster) -> None:
    await single.settle(get(b"k"))
    assert [await written(single, "shard-0", to_the_end=end) for end in (False, True, False)] == [False] * 3
    await single.settle(put(b"k", b"v"))
    await single.settle(delete(b"k"))
    assert [await written(single, "shard-0", to_the_end=end) for end in (False, True)] == [True] * 2, "it has no row"


async def open_view(cluster: Cluster, shard_id: str) -> None:
    request = pb.Operation(kind=pb.OPEN_VIEW, shard_id=shard_id)
    assert [reply.code for reply in await cluster.execute(cluster.leader(shard_id), request)] == [OK]


async def test_snapshots_splits_and_merges_do_not_count_as_writes(single: Cluster) -> None:
    await open_view(single, "shard-0")
    await single.split(4)
    await single.split_done(4)
    assert [await written(single, f"shard-{index}", to_the_end=True) for index in range(4)] == [False] * 4
    await single.merge(2)
    await single.merge_done(2)
    assert [await written(single, f"shard-{index}", to_the_end=True) for index in range(2)] == [False] * 2
    key = next(key for key in (b"a", b"b", b"c", b"d") if shard_index(key, 2) == 1)
    await single.settle(put(key, b"v"))
    await single.settle(delete(key))
    assert [await written(single, f"shard-{index}") for index in range(2)] == [False, True]
    await open_view(single, "shard-1")
    await single.merge(1, order=2)
    await single.merge_done(1)
    assert await written(single, "shard-0"), "it has what was written to the other one"


async def test_late_load_of_a_finished_restore_resurrects_no_rows(single: Cluster) -> None:
    """The loader may have been paused: by now the table takes writes, and a client has deleted the row."""
    rows = encode_row(SavedRow(b"a", b"1", 1, 10, 20, 0))
    stub = BackupsStub(single.channel(single.leader("shard-0")))
    with refused_for(ErrorReason.OUTDATED, grpc.aio.AioRpcError):
        request = pb.LoadRequest(shard_id="shard-0", rows=rows, group_time_ms=20)
        await stub.LoadUnfinished(request, metadata=METADATA, timeout=30)


async def test_restore_loads_nothing_into_the_shards_of_another_restore(single: Cluster) -> None:
    """`default` keeps its name when a restore is abandoned, and another backup is restored into it. The client that
    loaded the first one may have been paused."""
    await single.coordinator.change(lambda state: state.partitioning.options.MergeFrom(RESTORING))
    leader, before = single.leader("shard-0"), single.coordinator.state.shards["shard-0"].detail.group_id
    await single.until(lambda: single.nodes[leader].model.rules)
    stub, rows = BackupsStub(single.channel(leader)), encode_row(SavedRow(b"a", b"1", 1, 10, 20, 0))
    request = pb.LoadRequest(shard_id="shard-0", rows=rows, group_time_ms=20, group_id=before + 1)
    with refused_for(ErrorReason.OUTDATED, grpc.aio.AioRpcError):
        await stub.LoadUnfinished(request, metadata=METADATA, timeout=30)
    request.group_id = before
    assert (await stub.LoadUnfinished(request, metadata=METADATA, timeout=30)).rows == 1
