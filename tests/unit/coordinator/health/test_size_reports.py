"""Sizes and rates at the leading coordinator: means, ages, totals and metrics."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from math import exp, nan
from types import SimpleNamespace
from unittest import mock

import pytest
from flotta_cluster.errors import InvalidArgument
from flotta_cluster.size_display import reclaimable_cell, size_cells, size_json
from flotta_coordinator.api.sizes_service import SizesService
from flotta_coordinator.core.copy_space import file_bytes, merge_needs, missing_space
from flotta_coordinator.core.health.capacity_advice import SETTLED_MS, limit_warnings, merge_advice
from flotta_coordinator.core.size_reports import MEAN_MS, REPLICAS_AT_ONCE, STALE_MS, SizeReports
from flotta_coordinator.core.state import ClusterState, PlacedReplica, Shard, ShardPhase, Table
from flotta_coordinator.size_totals import TABLES_SHOWN, SizeMetrics, read_sizes
from flotta_proto.flotta import sizes_pb2 as pb
from flotta_proto.flotta.cluster_pb2 import DiskReport
from flotta_runtime.monitoring.metrics import Metrics

from tests.harness.manual_clock import ManualClock

MEMBERS = (PlacedReplica("a", 1), PlacedReplica("b", 2))


def shard(group, table="t1", phase=ShardPhase.ACTIVE):
    return Shard(f"{table}-{group}", table, group, 0, 1, 1, phase, (), MEMBERS, leader="a")


def rows(number, **fields):
    return pb.RowCount(rows=number, bytes=10 * number, largest_parts=[3, 2, 1], **fields)


def replica(group=1, reads=0, writes=0, modulus=1, **fields):
    return pb.ReplicaReport(
        group_id=group, shard_count=modulus, reads_per_second=reads, writes_per_second=writes, **fields
    )


def report(*replicas, node="a", base=0, **fields):
    return pb.SizeReport(node_id=node, store_id="s", number=1, base=base, replicas=replicas, **fields)


ONE = shard(1)


def test_mean_is_weighted_by_time_not_by_reports():
    sizes = SizeReports()
    sizes.take(report(replica(reads=100)), 0)
    assert sizes.replica(ONE, "a", 0).reads == sizes.replica(ONE, "a", 5_000).reads == 100
    sizes.take(report(replica(reads=0), base=1), MEAN_MS)
    sizes.take(report(base=1), 2 * MEAN_MS)
    load = sizes.replica(ONE, "a", 2 * MEAN_MS)
    assert (load.reads, load.observed_ms) == (pytest.approx(100 * (exp(-1) - exp(-2)) / (1 - exp(-2))), 2 * MEAN_MS)


def test_a_silent_node_has_no_load_and_its_count_ages():
    sizes = SizeReports()
    sizes.take(report(replica(count=rows(5, unchanged=True, age_ms=9_000))), 0)
    sizes.take(report(base=1), 5_000)
    now_ms = 5_000 + STALE_MS
    assert sizes.node("a", now_ms - 1).age_ms == STALE_MS - 1
    assert (sizes.node("a", now_ms), sizes.replica(ONE, "a", now_ms)) == (None, None)
    assert sizes.shard(ONE, now_ms).age_ms == STALE_MS


@pytest.mark.parametrize(
    "later", [report(replica(count=rows(5, age_ms=20_000)), base=1), report(replica(), base=1), report()]
)
def test_a_count_ages_from_the_last_report_that_confirmed_it(later):
    sizes = SizeReports()
    sizes.take(report(replica(count=rows(5, unchanged=True))), 0)
    sizes.take(report(base=1), 15_000)
    sizes.take(later, 20_000)
    sizes.take(report(base=1), 25_000)
    assert (sizes.shard(ONE, 25_000).rows, sizes.shard(ONE, 25_000).age_ms) == (5, 10_000)


def test_new_leader_count_wins_once_larger_or_finished():
    sizes, seen = SizeReports(), []
    sizes.take(report(replica(count=rows(50))), 0)
    for now_ms, count in enumerate((rows(10, partial=True), rows(60, partial=True), rows(61), rows(7, age_ms=99)), 1):
        sizes.take(report(replica(count=count), node="b"), now_ms)
        seen.append(sizes.shard(ONE, now_ms).rows)
    assert seen == [50, 60, 61, 61]


def test_stale_count_from_returning_leader_does_not_hide_growth():
    sizes = SizeReports()
    sizes.take(report(replica(count=rows(900, partial=True, age_ms=1_000)), node="b"), 0)
    sizes.take(report(replica(count=rows(5, age_ms=60_000))), 1)
    assert sizes.shard(ONE, 1).rows == 900


@pytest.mark.parametrize("is_overtaken", [False, True])
async def test_other_tasks_run_while_a_large_report_is_processed(is_overtaken):
    sizes, groups = SizeReports(), range(1, 2 * REPLICAS_AT_ONCE + 2)
    state = SimpleNamespace(nodes={"a": SimpleNamespace(store_id="s")}, map_version=0)
    session = mock.AsyncMock(return_value=SimpleNamespace(sizes=sizes))
    member = SimpleNamespace(ready_session=session, store=SimpleNamespace(state=lambda: state), clock=ManualClock())

    def known():
        return sum(sizes.replica(shard(group), "a", member.clock.monotonic_ms()) is not None for group in groups)

    task = asyncio.create_task(
        SizesService.Report.__wrapped__(SizesService(member), report(*map(replica, groups)), None)
    )
    await asyncio.sleep(0)
    assert known() == REPLICAS_AT_ONCE
    if is_overtaken:
        sizes.take(pb.SizeReport(node_id="a", number=2), member.clock.monotonic_ms())
    assert ((await task).accepted, known()) == ((False, 0) if is_overtaken else (True, len(groups)))


def test_nothing_from_before_a_split_counts_after_it():
    sizes, halved = SizeReports(), replace(ONE, shard_count=2)
    sizes.take(report(replica(reads=100, count=rows(50))), 0)
    assert (sizes.shard(halved, 1), sizes.replica(halved, "a", 1)) == (None, None)
    sizes.take(report(replica(reads=10, modulus=2, count=rows(2, partial=True)), base=1), 5_000)
    load = sizes.replica(halved, "a", 6_000)
    assert (sizes.shard(halved, 6_000).rows, load.reads, load.observed_ms) == (2, 10, 1_000)


def test_reports_after_a_gap_are_ignored_and_dropped_shards_forgotten():
    sizes = SizeReports()
    assert not sizes.take(report(base=1), 0)
    assert sizes.take(report(replica(count=rows(1)), replica(2, count=rows(2))), 0)
    assert not sizes.take(report(replica(count=rows(9)), base=2), 1)
    sizes.keep_only({"b"}, [ONE])
    assert (sizes.shard(ONE, 1).rows, sizes.shard(shard(2), 1), sizes.node("a", 1)) == (1, None, None)


@pytest.mark.parametrize(
    ("bad", "field"),
    [
        (report(node=""), "node_id"),
        (report(usage=pb.NodeUsage(busy=nan)), "usage.busy"),
        (report(replica(reads=-1)), "reads_per_second"),
        (report(replica(count=pb.RowCount(rows=1))), "largest_parts"),
    ],
)
async def test_a_malformed_report_is_refused(bad, field):
    with pytest.raises(InvalidArgument, match=field):
        await SizesService(mock.Mock()).Report(bad, None)


async def test_totals_distinguish_unknown_from_zero():
    shards = [ONE, shard(2), shard(3, phase=ShardPhase.AWAITED), shard(4, "t2"), shard(5, "t3")]
    state, sizes = ClusterState(shards={one.shard_id: one for one in shards}), SizeReports()

    async def cells():
        answer = await read_sizes(state, sizes, lambda: 3_000, pb.ReadSizesRequest())
        return answer.tables, {table_id: size_cells(size) for table_id, size in answer.tables.items()}

    first = replica(1, 100, 7, count=rows(1_000), disk_bytes=5)
    sizes.take(report(first, replica(4, count=rows(0))), 0)
    tables, shown = await cells()
    assert shown == {
        "t1": ("1,000+", "9.8 KiB+", "3 s", "?", "?"),
        "t2": ("0", "0 bytes", "3 s", "0", "0"),
        "t3": ("?",) * 5,
    }
    assert set(size_json(tables["t3"]).values()) == {None, False}
    assert size_json(tables["t2"])["disk_bytes"] is None

    sizes.take(report(replica(2, count=rows(24), disk_bytes=1), base=1), 1_000)
    sizes.take(report(replica(1, 20, 7, disk_bytes=6), node="b"), 1_000)
    tables, shown = await cells()
    assert shown["t1"] == ("1,024", "10 KiB", "3 s", "120", "7.0")
    assert (tables["t1"].disk_bytes, tables["t1"].largest_shard_bytes) == (12, 10_000)


async def test_leader_exports_metrics_for_largest_and_busiest_tables():
    numbers, sizes = range(1, 3 * TABLES_SHOWN + 1), SizeReports()
    state = ClusterState(
        tables={f"t{n}": Table(f"table{n}", 1, 2, number=n) for n in numbers},
        shards={f"t{n}-{n}": shard(n, f"t{n}") for n in numbers},
    )
    sizes.take(report(*(replica(n, reads=1_000 - n, count=rows(n)) for n in numbers)), 0)
    leadership, metrics = SimpleNamespace(session=SimpleNamespace(sizes=sizes)), Metrics("coordinator")
    store = SimpleNamespace(state=lambda: state)
    SizeMetrics(metrics, SimpleNamespace(leadership=leadership, store=store, clock=ManualClock()))

    async def values(name):
        lines = (await metrics.scraped()).decode().splitlines()
        return sorted(float(line.split()[1]) for line in lines if line.startswith(f"flotta_coordinator_table_{name}"))

    assert await values("rows") == [*numbers[:TABLES_SHOWN], *numbers[-TABLES_SHOWN:]]
    assert await values("disk_bytes") == []
    leadership.session = None
    assert await values("rows") == []


async def test_reclaimable_bytes_add_up_over_replicas_and_shards():
    state, sizes = ClusterState(shards={one.shard_id: one for one in (ONE, shard(2), shard(3, "t2"))}), SizeReports()
    for node in "ab":
        replicas = replica(1, reclaimable_bytes=10_240), replica(2, reclaimable_bytes=0), replica(3)
        sizes.take(report(*replicas, node=node), 0)
    tables = (await read_sizes(state, sizes, lambda: 0, pb.ReadSizesRequest())).tables
    assert [reclaimable_cell(tables[table_id]) for table_id in ("t1", "t2")] == ["20 KiB", "?"]


def sharded(count, nodes=3):
    return ClusterState(
        nodes=dict.fromkeys(map(str, range(nodes))),
        tables={"t1": Table("orders", count, 2, number=1)},
        shards={f"t1-{index}": shard(index) for index in range(count)},
    )


@pytest.mark.parametrize(
    ("state", "before", "after", "now_ms", "advised"),
    [
        pytest.param(sharded(64), rows(10**5), rows(0), 1, 4, id="emptied"),
        pytest.param(sharded(64), rows(10**6), rows(5_000), 1, 16, id="leaves headroom"),
        pytest.param(sharded(27), rows(0), rows(0), SETTLED_MS, 3, id="never filled"),
        pytest.param(sharded(64, nodes=1), rows(10**5), rows(0), 1, 2, id="never one shard"),
        pytest.param(sharded(64), rows(0), rows(0), SETTLED_MS - 1, None, id="new"),
        pytest.param(sharded(64), rows(10), rows(0), 1, None, id="trial rows deleted"),
        pytest.param(sharded(64), rows(2_000), rows(3_000), 1, None, id="filling"),
        pytest.param(sharded(64), rows(10**6), rows(10**4), 1, None, id="still large"),
        pytest.param(sharded(64), rows(0), rows(1, partial=True), SETTLED_MS, None, id="still counting"),
        pytest.param(sharded(64, nodes=20), rows(10**5), rows(0), 1, None, id="many nodes"),
        pytest.param(sharded(8, nodes=1), rows(10**5), rows(0), SETTLED_MS, None, id="default count"),
    ],
)
def test_merge_advice(state, before, after, now_ms, advised):
    sizes = SizeReports()
    assert not list(merge_advice(state, sizes, 1 << 20, 0))
    for count, time_ms in ((before, 0), (after, now_ms)):
        sizes.take(report(*(replica(group, count=count) for group in range(len(state.shards)))), time_ms)
    commands = [note.text.split("`")[1] for note in merge_advice(state, sizes, 1 << 20, now_ms)]
    assert commands == ([f"flotta reshard {advised} --table orders"] if advised else [])


def test_warnings_come_before_limits():
    assert not list(limit_warnings(replace(sharded(399), credentials=dict.fromkeys(range(7_999)))))
    replicas, credentials = limit_warnings(replace(sharded(400), credentials=dict.fromkeys(range(8_000))))
    assert "a (400)" in replicas.text and "b (400)" in replicas.text and "at most 500" in replicas.text
    assert "8,000 credentials, and the limit is 10,000" in credentials.text
    assert not replicas.is_problem and not credentials.is_problem


def test_copy_estimate_counts_compressed_live_rows():
    sizes = SizeReports()
    large = replica(1, count=rows(900), disk_bytes=500, reclaimable_bytes=100)
    small = replica(2, count=rows(30)), replica(3, count=rows(10))
    sizes.take(report(large, *small, usage=pb.NodeUsage(unattributed_bytes=100)), 0)
    assert file_bytes([shard(group) for group in (1, 2, 3, 4)], sizes, 0) == [400, 75, 25, 0]


@pytest.mark.parametrize(
    ("num_shards", "needs"),
    [(6, []), (1, [("a", 20), ("a", 40)]), (2, [("a", 20), ("b", 5), ("a", 10), ("b", 20)])],
)
def test_merge_targets_need_space_for_their_sources(num_shards, needs):
    assert list(merge_needs("abc", [10, 20, 40], num_shards)) == needs


@pytest.mark.parametrize(
    ("second", "lack"),
    [
        (DiskReport(disk_id=2, unreserved_bytes=4 << 20), ""),
        (DiskReport(disk_id=2), ""),  # an earlier release
        (DiskReport(disk_id=2, unreserved_bytes=-1 << 20), "about 5MiB more on the disk of b"),
        (DiskReport(disk_id=1, unreserved_bytes=5 << 20), "about 3MiB more on the disk of a, b"),
    ],
)
def test_copy_must_fit_on_each_disk(second, lack):
    disks = {"a": DiskReport(disk_id=1, unreserved_bytes=5 << 20), "b": second}
    assert missing_space([(shard(1), 1 << 20), (shard(2), 3 << 20)], disks) == lack
