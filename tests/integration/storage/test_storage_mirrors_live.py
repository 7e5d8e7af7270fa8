"""A mirror on real nodes is copied during leader changes, split, merged and promoted, and then accepts client
writes."""

from __future__ import annotations

import asyncio

from flotta_cluster.hashing import shard_index
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.flotta.mirror_pb2 import Progress, Step
from flotta_proto.flotta.watch_pb2 import Range, Row
from flotta_proto.kvdb.coordinator_pb2 import MirrorOf, TableOptions

from tests.integration.storage.replica_steps import THREE, equal_digests
from tests.integration.storage.storage_cluster import Cluster, Code, get, put

ROWS = {b"k%03d" % number: b"v%d" % number for number in range(200)}
VERSION = 1 << 40  # of all rows, far above the revisions here
AGAIN = (Code.NOT_LEADER, Code.SHARD_MOVED, Code.UNAVAILABLE)


async def follow(cluster: Cluster, copy: int) -> None:
    """What coordinators say of the table; 0: it is no mirror."""
    options = TableOptions(read_only=copy > 0, mirror=MirrorOf(copy=copy) if copy else None)
    await cluster.coordinator.change(lambda state: state.partitioning.options.CopyFrom(options))


async def ask(cluster: Cluster, shard_id: str, step: Step | None = None) -> Progress:
    """Send a step, or a question, until the shard's leader answers."""
    value = b"" if step is None else step.SerializeToString()
    async with asyncio.timeout(60):
        while True:
            leader = cluster.leader(shard_id)
            if leader in cluster.nodes:
                (reply,) = await cluster.execute(leader, pb.Operation(kind=pb.MIRROR, shard_id=shard_id, value=value))
                if reply.code not in AGAIN:
                    assert reply.code == Code.OK, reply
                    return Progress.FromString(reply.value)
            await asyncio.sleep(0.05)


async def copy_rows(cluster: Cluster, copy: int, count: int, *, pages: int = 4, lose_leader: bool = False) -> None:
    for index in range(count):
        rows = {key: value for key, value in ROWS.items() if shard_index(key, count) == index}
        at = Progress(copy=copy)
        names = sorted(rows)
        ends = [*names[len(names) // pages :: len(names) // pages][: pages - 1], b""]
        for number, end in enumerate(ends):
            if lose_leader and number == 2:
                await cluster.stop(lost := cluster.leader(f"shard-{index}"))
            after = Progress(copy=copy, whole=not end, key=end, revision=number)
            page = [
                Row(key=key, value=rows[key], version=VERSION, create_time_ms=1, update_time_ms=2)
                for key in names
                if at.key <= key and (not end or key < end)
            ]
            step = Step(before=at, after=after, cleared=Range(start=at.key, end=end), rows=page)
            assert await ask(cluster, f"shard-{index}", step) == after
            at = after
        if lose_leader:
            await cluster.start(lost)


async def check_rows(cluster: Cluster, count: int) -> None:
    replies = await cluster.settle_all(*map(get, ROWS))
    assert [(reply.value, reply.version) for reply in replies] == [(value, VERSION) for value in ROWS.values()]
    digests = [await equal_digests(cluster, f"shard-{index}", THREE) for index in range(count)]
    assert sum(replicas[0].keys for replicas in digests) == len(ROWS)


async def promote(cluster: Cluster, count: int) -> int:
    """The latest time at which a shard was promoted."""
    ended_ms = 0
    for index in range(count):
        at = await ask(cluster, f"shard-{index}")
        end = Step(before=at, after=at)
        end.after.ended_ms = 1
        ended_ms = max(ended_ms, (await ask(cluster, f"shard-{index}", end)).ended_ms)
    await follow(cluster, 0)
    return ended_ms


async def test_a_mirror_is_copied_split_promoted_and_written_to(cluster: Cluster) -> None:
    await cluster.open(3)
    await cluster.create_shards(1, THREE)
    await follow(cluster, 1)
    await copy_rows(cluster, 1, 1, lose_leader=True)
    await check_rows(cluster, 1)
    (refused,) = await cluster.settle(put(b"k000", b"mine"))
    assert refused.code == Code.PRECONDITION_FAILED

    await cluster.split(2)
    await cluster.split_done(2)
    assert [await ask(cluster, f"shard-{index}") for index in range(2)] == [Progress(copy=1)] * 2
    await check_rows(cluster, 2)
    await follow(cluster, 2)
    await copy_rows(cluster, 2, 2)

    ended_ms = await promote(cluster, 2)
    await cluster.split(4)
    await cluster.split_done(4)
    await check_rows(cluster, 4)
    early = await cluster.settle_all(*(put(key, b"x", request_id=f"flotta:{ended_ms - 9_000}:a") for key in ROWS))
    assert {(reply.code, reply.untimely) for reply in early} == {(Code.INVALID_ARGUMENT, True)}
    late = await cluster.settle_all(
        *(put(key, b"x", request_id=f"flotta:{reply.time_ms}:b") for key, reply in zip(ROWS, early, strict=True))
    )
    assert {reply.code for reply in late} == {Code.OK} and min(reply.version for reply in late) > VERSION


async def test_shard_without_steps_stays_a_mirror_after_a_merge(cluster: Cluster) -> None:
    """The rows that the merge brings are no writes of clients."""
    await cluster.open(3)
    await cluster.create_shards(2, THREE)
    await follow(cluster, 1)
    key = next(key for key in ROWS if shard_index(key, 2) == 1)
    after = Progress(copy=1, whole=True, revision=1)
    page = [Row(key=key, value=b"old", version=VERSION - 1, create_time_ms=1, update_time_ms=2)]
    await ask(cluster, "shard-1", Step(before=Progress(copy=1), after=after, cleared=Range(), rows=page))
    await cluster.merge(1)
    await cluster.merge_done(1)
    assert await ask(cluster, "shard-0") == Progress()
    await follow(cluster, 2)
    await copy_rows(cluster, 2, 1)
    await check_rows(cluster, 1)


async def test_a_mirror_merges_with_its_source(cluster: Cluster) -> None:
    await cluster.open(3)
    await cluster.create_shards(2, THREE)
    await follow(cluster, 1)
    await copy_rows(cluster, 1, 2)
    await cluster.merge(1)
    await cluster.merge_done(1)
    assert await ask(cluster, "shard-0") == Progress(copy=1)
    await check_rows(cluster, 1)
    await follow(cluster, 2)
    await copy_rows(cluster, 2, 1)
    await check_rows(cluster, 1)
    await promote(cluster, 1)
    (written,) = await cluster.settle(put(b"k000", b"mine"))
    while written.mirrored:  # the node has not seen the promotion
        await asyncio.sleep(0.01)
        (written,) = await cluster.settle(put(b"k000", b"mine"))
    assert written.code == Code.OK and written.version > VERSION
