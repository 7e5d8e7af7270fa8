"""The commands that a gateway issues for a mirror whose source was dropped."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

from flotta_cluster.change_rate import ChangeRate
from flotta_cluster.shard_map import ShardMap
from flotta_gateway.dispatch.shard_calls import PinnedTable
from flotta_gateway.mirrors.gone_sources import DROP_AFTER_MS, LOST_AFTER_MS
from flotta_gateway.mirrors.mirror_commands import MirrorCommands
from flotta_gateway.mirrors.replication.shard_copier import MirrorContext
from flotta_gateway.mirrors.replication.source_throttle import SourceThrottle
from flotta_gateway.mirrors.replication.table_mirror import TableMirror
from flotta_gateway.mirrors.replication.table_plan import LocalMirror, SourceTables
from flotta_proto.flotta.mirror_pb2 import (
    CopyMirrorRequest,
    DescribeResponse,
    DropMirrorRequest,
    NoteSourceRequest,
    SourceTable,
)
from flotta_proto.kvdb.coordinator_pb2 import MirrorOf

from tests.harness.manual_clock import ManualClock

THERE = SourceTable(name="orders", table_id="t7", num_shards=1)


class Site:
    """A cluster that mirrors the table `t7`. `ordered` has what its coordinators were asked for."""

    def __init__(self, uid: int = 0, **of: Any) -> None:
        self.clock = ManualClock(monotonic_ms=1_000)
        self.ordered: list[Any] = []
        never = cast("Any", None)
        parts = MirrorContext(
            cast("Any", SimpleNamespace(shard=lambda *which: None, unfit={})),
            never,
            self.clock,
            lambda: 0.5,
            lambda name, work: work.close(),
            ChangeRate(0),
            SourceThrottle(self.clock),
        )
        maps = SimpleNamespace(current=SimpleNamespace(version=1))
        self.orders = MirrorCommands(parts, cast("Any", maps), cast("Any", self), bool)
        source = MirrorOf(cluster_id="rome", table_id="t7", copy=1, **of)
        self.table = TableMirror(
            parts, LocalMirror(PinnedTable("orders", "t10001"), "orders", 1, False, source, (), uid)
        )

    async def call(self, stub: object, method: str, request: object, deadline_ms: float) -> Any:
        self.ordered.append(request)
        return SimpleNamespace(map_version=1)

    async def look(self, *tables: SourceTable, **lists: Any) -> str:
        """The problem of the mirror when the source reports this."""
        self.table.problem = ""
        description = DescribeResponse(cluster_id="rome", tables=tables, **lists)
        await self.orders.give(self.table, SourceTables.of(description))
        return self.table.problem


async def test_a_table_that_cannot_be_created_is_absent() -> None:
    site = Site()
    site.orders._parts.source.unfit = {"odd": "its name is not allowed"}
    await site.orders.create_missing("rome", [], ShardMap())
    assert site.orders.absent == {"odd"}


async def test_a_mirror_outlives_its_source_for_five_minutes() -> None:
    site = Site()
    problem = await site.look(dropped=("t7",))
    assert "will be dropped here, too, in 300 s: promote it with --unsafe to keep it" in problem
    assert site.table.status("rome:7000").only_unsafe
    site.clock.advance(DROP_AFTER_MS - 1)
    assert "in 0 s" in await site.look(dropped=("t7",)) and not site.ordered
    site.clock.advance(1)
    assert await site.look(dropped=("t7",)) == ""
    assert site.ordered == [DropMirrorRequest(table_id="t10001", cluster_id="rome", source_id="t7")]


async def test_a_table_with_the_same_name_is_copied_instead() -> None:
    site, heir = Site(), SourceTable(name="orders", table_id="t8", num_shards=3)
    assert "replaced by the new table that has its name there" in await site.look(heir, dropped=("t7",))
    site.clock.advance(DROP_AFTER_MS)
    assert await site.look(heir, dropped=("t7",)) == ""
    assert site.ordered == [CopyMirrorRequest(table_id="t10001", copy=1, source_id="t8", num_shards=3, known_shards=1)]


async def test_grace_period_restarts_if_the_source_table_reappears() -> None:
    site = Site()
    await site.look(dropped=("t7",))
    site.clock.advance(DROP_AFTER_MS)
    assert await site.look(THERE) == ""
    assert "in 300 s" in await site.look(dropped=("t7",)) and not site.ordered


def test_a_source_with_older_disks_leaves_only_an_unsafe_promotion() -> None:
    """One that has forgotten changes is copied again."""
    table = Site().table
    table.shards[0].following = cast("Any", SimpleNamespace(forgotten="late"))
    assert not table.only_unsafe
    table.trust.stop("older")
    assert table.only_unsafe


async def test_no_shard_requests_a_copy_while_another_doubts_the_source() -> None:
    site = Site()
    site.table.shards[0].following = cast("Any", SimpleNamespace(forgotten="late", is_whole=True, is_current=False))
    site.table.trust.stop("older")
    site.table.update(
        site.table.mirror._replace(of=MirrorOf(cluster_id="rome", table_id="t7", copy=1, rolled_back=True))
    )
    await site.look(THERE)
    assert not site.ordered
    site.table.update(site.table.mirror._replace(of=MirrorOf(cluster_id="rome", table_id="t7", copy=1)))
    await site.look(THERE)
    assert site.ordered == [CopyMirrorRequest(table_id="t10001", copy=1, whole=True, known_shards=1)]


async def test_drop_of_another_table_with_the_same_id_removes_nothing() -> None:
    site = Site(uid=1, source_uid=77)
    assert await site.look(dropped=("t7",), dropped_uids=(78,)) == ""
    site.clock.advance(10 * DROP_AFTER_MS)
    assert "shows no drop of it" in await site.look(dropped=("t7",), dropped_uids=(78,))
    assert site.table.only_unsafe and not site.ordered


async def test_another_table_with_the_same_id_and_name_is_copied_only_on_request() -> None:
    site, other = Site(uid=1, source_uid=77), SourceTable(name="orders", table_id="t7", num_shards=3, uid=78)
    await site.look(other)
    site.clock.advance(10 * DROP_AFTER_MS)
    assert "request a new copy" in await site.look(other) and not site.ordered
    site.table.update(site.table.mirror._replace(of=MirrorOf(cluster_id="rome", table_id="t7", copy=2, source_uid=77)))
    await site.look(other)
    assert [(request.source_id, request.source_uid) for request in site.ordered] == [("t7", 78)]


async def test_mirror_that_learns_the_uid_of_its_source_keeps_its_waiting_writes() -> None:
    table = Site(uid=1).table
    learnt = MirrorOf(cluster_id="rome", table_id="t7", copy=1, source_uid=77)
    replaced = MirrorOf(cluster_id="rome", table_id="t7", copy=2, source_uid=77)
    assert table.is_same(table.mirror._replace(of=learnt))
    assert not table.is_same(table.mirror._replace(of=replaced))


async def test_mirror_without_a_uid_records_that_its_table_is_missing() -> None:
    """The source may later show a drop of its id, which is then no proof."""
    site = Site(uid=1)
    await site.look()
    site.clock.advance(LOST_AFTER_MS)
    await site.look()
    assert site.ordered == [NoteSourceRequest(table_id="t10001", copy=1, rolled_back=True)]


async def test_mirror_that_has_stopped_for_a_rollback_is_not_dropped() -> None:
    site = Site(uid=1, source_uid=77, rolled_back=True)
    await site.look(dropped_uids=(77,))
    site.clock.advance(10 * DROP_AFTER_MS)
    assert "may have lost rows of it before" in await site.look(dropped_uids=(77,)) and not site.ordered
