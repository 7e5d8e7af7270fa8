"""All tables move to a second site and back. Each site mirrors the other, so the old tables rejoin."""

from __future__ import annotations

from contextlib import suppress
from random import Random
from types import SimpleNamespace
from typing import Any

import grpc.aio
import pytest
from flotta_cluster.permissions import ANONYMOUS
from flotta_coordinator.api import tables_service
from flotta_gateway.mirrors import rejoins
from flotta_proto.flotta import access_pb2, mirror_pb2, tables_pb2
from flotta_proto.flotta.access_pb2_grpc import AccessStub
from flotta_proto.flotta.mirror_pb2_grpc import MirrorsStub
from flotta_proto.flotta.operator_pb2 import SetShardCountRequest
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_proto.flotta.tables_pb2_grpc import TablesStub
from flotta_sim.disk_image import ProcessImage
from flotta_sim.observed import InvariantChecker

from tests.simulation.locks.lock_programs import Program
from tests.simulation.mirrors.mirrored_sites import Sites
from tests.simulation.mirrors.mutual_mirrors import (
    DEFAULT,
    Place,
    paris_fixture,  # noqa: F401 - a fixture
    rome_fixture,  # noqa: F401 - a fixture
)
from tests.simulation.watches.watch_steps import Watch

pytestmark = pytest.mark.slow


def test_two_drills_preserve_rows_options_and_request_ids(rome: Place, paris: Place) -> None:
    rome.mirror(paris)
    rome.order(TablesStub, "Create", tables_pb2.CreateTableRequest(name="frozen"))
    rome.order(TablesStub, "SetOptions", tables_pb2.SetTableOptionsRequest(name="frozen", read_only=True))
    rome.order(TablesStub, "SetOptions", tables_pb2.SetTableOptionsRequest(name=DEFAULT, value_bytes_max=1_000))
    rome.put(b"lease", ttl_ms=3_600_000)
    paris.follows(DEFAULT, "frozen")
    paris.order(TablesStub, "SetOptions", tables_pb2.SetTableOptionsRequest(name=DEFAULT, value_bytes_max=1_000))

    def kept() -> list[Any]:
        tables = [place.table(name) for place in (rome, paris) for name in (DEFAULT, "frozen")]
        rows = [place.get(key) for place in (rome, paris) for key in (b"first", b"lease")]
        return [*((table.table_id, table.options, table.mirror is None) for table in tables), *rows]

    before, versions = kept(), []
    for number, (old, new) in enumerate([(rome, paris), (paris, rome)] * 2):
        versions.append(old.put(b"counter", request_id=f"put-{number}"))
        old.put(b"deleted")
        new.promote(DEFAULT, "frozen")
        assert new.put(b"counter", request_id=f"put-{number}") == versions[-1], "a retry gets the first outcome"
        new.delete(b"deleted")
        new.put(b"brief", ttl_ms=1_000)
        old.follows(DEFAULT, "frozen")
        versions.append(old.put(b"counter"))
        rome.cluster.wait(2_000)
        assert old.get(b"deleted") is None and old.get(b"brief") is None
    assert versions == sorted(set(versions))
    assert kept() == before


def test_a_lock_has_one_holder_at_a_time_in_a_drill(rome: Place, paris: Place) -> None:
    """Rome's node has kept the free lock in its memory since before the drill."""
    program = Program(rome.cluster, "app").open()
    program.create()
    first = program.acquire()
    assert program.release() is True
    paris.follows("ns/app")
    paris.promote("ns/app")
    holder = program.another("holder")
    holder.address = paris.address
    second = holder.acquire()
    rome.mirror(paris)
    rome.follows("ns/app")
    assert program.acquire() == "FAILED_PRECONDITION"
    rome.promote("ns/app")
    assert program.lock("DescribeLock", "jobs").token == second
    waiting = program.another("rival").begin()
    rome.cluster.wait(9_000)
    assert not waiting.done(), "a holder that is cut off counts on its lock for 10 s"
    rome.cluster.wait(3_000)
    assert first < second < waiting.result()
    assert holder.put(b"late", second) == "FAILED_PRECONDITION"


@pytest.mark.parametrize("count", [1, 4])
def test_a_table_rejoins_with_the_shards_of_its_source(rome: Place, paris: Place, count: int) -> None:
    keys = [b"%d" % number for number in range(12)]
    for key in keys:
        rome.put(key)
    paris.promote()
    paris.order(OperatorStub, "SetShardCount", SetShardCountRequest(table=DEFAULT, num_shards=count))
    paris.until(paris.is_at_rest)
    paris.delete(keys[0])
    paris.put(keys[1], b"newer")
    rome.mirror(paris)
    rome.follows()
    rome.until(rome.is_at_rest)
    assert rome.table().num_shards == count
    rome.promote()
    assert [rome.get(key) for key in keys] == [paris.get(key) for key in keys]


@pytest.mark.parametrize("way", ["unsafe", "written again"])
def test_discarding_the_only_copy_of_a_write_needs_confirmation(rome: Place, paris: Place, way: str) -> None:
    paris.promote(unsafe=way == "unsafe")
    rome.order(TablesStub, "SetOptions", tables_pb2.SetTableOptionsRequest(name=DEFAULT, read_only=False))
    rome.put(b"only in Rome")
    late = tables_pb2.SetTableOptionsRequest(name=DEFAULT, read_only=True, moved_to=paris.world.cluster_id)
    if way == "written again":
        rome.order(TablesStub, "SetOptions", late)
    paris.put(b"only in Paris")
    rome.mirror(paris)
    rome.until(lambda: rejoins.ADVICE in rome.status().problem)
    with pytest.raises(grpc.aio.AioRpcError, match="may have taken writes that cluster mirroring lacks"):
        rome.order(MirrorsStub, "Rejoin", rome.status().rejoin)
    assert rome.get(b"only in Rome") is not None
    rome.confirm()
    rome.follows()
    assert rome.get(b"only in Rome") is None and rome.get(b"only in Paris") == paris.get(b"only in Paris")
    rome.promote()
    rome.put(b"first")


def test_versions_stay_unique_after_source_loss_before_the_first_row(rome: Place, paris: Place) -> None:
    paris.promote(unsafe=True)
    newest = max(paris.put(b"first") for _ in range(40))
    rome.mirror(paris)
    rome.until(lambda: rome.status().rejoin.HasField("source"))
    rome.cut(paris)
    rome.confirm()
    rome.promote(unsafe=True)
    assert rome.put(b"first") > newest


def test_versions_stay_unique_after_a_rejoin_delayed_by_a_split(rome: Place, paris: Place) -> None:
    """A write makes the gateway try to reopen its shard again and again meanwhile."""
    paris.promote()
    paris.order(OperatorStub, "SetShardCount", SetShardCountRequest(table=DEFAULT, num_shards=8))
    paris.until(paris.is_at_rest)
    rome.mirror(paris, wait_ms=0)
    rome.until(lambda: rome.table().mirror)
    with suppress(grpc.aio.AioRpcError):
        rome.put(b"k0")
    rome.follows()
    rome.until(rome.is_at_rest)
    paris.mirror(rome)
    paris.cut(rome)
    rome.promote(unsafe=True)
    keys = [b"k%d" % number for number in range(24)]
    newest = max(map(rome.put, keys))
    source = mirror_pb2.SourceTable(name=DEFAULT, table_id=DEFAULT, num_shards=8)
    rejoin = mirror_pb2.RejoinMirrorRequest(table_id=DEFAULT, cluster_id=rome.world.cluster_id, source=source)
    rejoin.confirmed = True
    paris.order(MirrorsStub, "Rejoin", rejoin)
    paris.promote(unsafe=True)
    assert min(map(paris.put, keys)) > newest


def test_a_mirror_with_disks_from_before_its_promotion_does_not_promote_itself(rome: Place, paris: Place) -> None:
    """Rome has rejoined it since, so each mirrors the other, and only Rome has the last write."""
    sites = Sites(rome.cluster)
    sites.paris = SimpleNamespace(world=paris.world)
    assert paris.world.map_rules.newest.cluster_id < rome.world.map_rules.newest.cluster_id, "it would be the one"
    disks = sites.disks(paris.world)
    rome.mirror(paris)
    paris.promote()
    paris.put(b"last")
    rome.follows()
    rome.until(lambda: rome.get(b"last"))
    sites.restart_paris(disks)
    paris.until(lambda: "mirrors this table in turn" in paris.status().problem)
    rome.cluster.wait(10_000)
    assert paris.table().mirror is not None and not paris.table().mirror.promotion
    assert rome.get(b"last") is not None


@pytest.mark.parametrize("drill", [1, 2])
def test_a_table_keeps_its_rows_if_its_source_has_lost_the_move(rome: Place, paris: Place, drill: int) -> None:
    """The coordinators there still record it. A recovery from a replica that was behind has the same effect."""
    (node,) = paris.world.storages
    if drill == 2:
        paris.promote()
    image = ProcessImage(node, Random(1))
    if drill == 2:
        rome.mirror(paris)
        rome.follows()
        rome.promote()
        paris.follows()
        rome.mirror(None)
    rome.put(b"last")
    paris.promote()
    node.on_crash = None
    node.crash(power=True, why="it gets an older disk")
    node.observer = InvariantChecker(rome.world.world.scheduler)
    image.start_on(node)
    node.start()
    rome.mirror(paris)
    rome.until(lambda: rome.status().only_unsafe or rome.status().whole)
    rome.cluster.wait(2_000)
    assert paris.get(b"last") is None and rome.get(b"last") is not None
    rome.order(MirrorsStub, "Copy", mirror_pb2.CopyMirrorRequest(table_id=DEFAULT, by_operator=True))
    rome.until(lambda: rome.status().whole and not rome.status().problem)
    assert rome.get(b"last") is None


def test_a_watch_gets_the_changes_that_a_rejoin_makes(rome: Place, paris: Place) -> None:
    rome.put(b"overwritten", b"old")
    paris.promote()
    rome.order(TablesStub, "SetOptions", tables_pb2.SetTableOptionsRequest(name=DEFAULT, read_only=False))
    rome.put(b"overwritten", b"lost")
    rome.put(b"added")
    rome.delete(b"first")
    rome.mirror(paris)
    watch = Watch(rome.cluster, table=DEFAULT)
    rome.confirm()
    rome.follows()
    seen = {key: value for change in watch.next() for key, value in change.items()}
    assert seen == {b"overwritten": b"old", b"added": None, b"first": b"v"}
    watch.close()


def test_move_back_waits_for_a_rejoin_onto_a_full_disk(rome: Place, paris: Place) -> None:
    paris.promote()
    paris.put(b"new")
    (node,) = rome.world.storages
    node.handler.no_puts = "the disk is nearly full"
    rome.mirror(paris)
    rome.until(lambda: "the disk is nearly full" in rome.status().problem)
    rome.order(MirrorsStub, "Promote", mirror_pb2.PromoteMirrorRequest(name=DEFAULT))
    rome.cluster.wait(3_000)
    assert rome.table().mirror and rome.get(b"first") is not None
    node.handler.no_puts = ""
    rome.until(lambda: rome.table().mirror is None)
    assert rome.get(b"new") is not None


def test_rejoin_never_changes_anonymous_permissions(rome: Place, paris: Place) -> None:
    paris.promote()
    reading = access_pb2.GrantRequest(name=ANONYMOUS, grant={"right": "READ", "table": DEFAULT})
    paris.order(AccessStub, "Grant", reading)
    rome.mirror(paris)
    rome.until(lambda: "the same permission in both clusters" in rome.status().problem)
    assert rome.table().mirror is None and not rome.status().HasField("rejoin")
    rome.order(AccessStub, "Grant", reading)
    rome.follows()


def test_mirror_accepts_a_restored_source_only_by_rejoining(rome: Place, paris: Place) -> None:
    """A restore makes a new cluster. Rome stands for it, once Paris believes that its rows came from another."""
    mirror = paris.table().mirror
    elsewhere = mirror_pb2.SourceTable(name=DEFAULT, table_id=DEFAULT, num_shards=2)
    rome.cut(paris)
    rejoin = mirror_pb2.RejoinMirrorRequest(table_id=DEFAULT, cluster_id="lost", source=elsewhere, confirmed=True)
    paris.order(MirrorsStub, "Rejoin", rejoin)
    rome.world.world.network.heal()
    paris.until(lambda: "`flotta mirror rejoin`" in paris.status().problem)
    rome.delete(b"first")
    rome.put(b"restored")
    rome.cluster.wait(6_000)  # until the coordinators have the report
    with pytest.raises(grpc.aio.AioRpcError, match="default cannot be copied: mirror_source is cluster"):
        paris.order(MirrorsStub, "Copy", mirror_pb2.CopyMirrorRequest(table_id=DEFAULT, by_operator=True))
    with pytest.raises(grpc.aio.AioRpcError, match="is already a mirror of cluster lost"):
        paris.order(MirrorsStub, "Rejoin", paris.status().rejoin)
    assert paris.get(b"first") is not None
    paris.confirm()
    paris.follows()
    assert paris.table().mirror.cluster_id == mirror.cluster_id
    assert paris.get(b"first") is None and paris.get(b"restored") == rome.get(b"restored")


def test_a_mirror_reports_how_long_its_source_has_been_silent(rome: Place, paris: Place) -> None:
    rome.put(b"k")
    rome.cluster.wait(12_000)
    assert paris.status().silent_ms < 6_000
    rome.cut(paris)
    rome.cluster.wait(20_000)
    status = paris.status()
    assert 20_000 <= status.silent_ms <= 32_500 and status.newest_change_age_ms >= 31_000


def test_planned_move_refuses_an_unknown_option(rome: Place, paris: Place, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tables_service, "encode_options", lambda _: tables_pb2.OptionSet(level=999, names=["colour"]))
    paris.order(MirrorsStub, "Promote", mirror_pb2.PromoteMirrorRequest(name=DEFAULT))
    paris.until(lambda: "colour needs release level 999" in str(paris.status()))
    paris.order(MirrorsStub, "Cancel", mirror_pb2.MirrorRequest(table_id=DEFAULT))


def test_planned_move_keeps_the_options(rome: Place, paris: Place) -> None:
    limit = tables_pb2.SetTableOptionsRequest(name=DEFAULT, value_bytes_max=16)
    rome.order(TablesStub, "SetGrow", tables_pb2.SetGrowRequest(options=limit, grow=True))
    paris.promote()
    options = paris.table().options
    assert (options.value_bytes_max, options.grow, options.read_only) == (16, True, False)


@pytest.mark.parametrize(("in_rome", "in_paris"), [("local", ""), ("", "local")])
def test_each_site_keeps_its_own_leader_zone(rome: Place, paris: Place, in_rome: str, in_paris: str) -> None:
    for site, zone in ((rome, in_rome), (paris, in_paris)):
        request = tables_pb2.SetLeaderZoneRequest(options={"name": DEFAULT}, leader_zone=zone)
        site.order(TablesStub, "SetLeaderZone", request)
    paris.promote()
    assert (rome.table().options.leader_zone, paris.table().options.leader_zone) == (in_rome, in_paris)


def test_lag_survives_a_gateway_restart(rome: Place, paris: Place) -> None:
    rome.cluster.wait(10_000)
    paris.mirror(rome, wait_ms=3_000)
    assert paris.status().whole and paris.status().lag_ms == 0
    paris.cut(rome)
    rome.cluster.wait(30_000)
    paris.mirror(rome, wait_ms=8_000)
    assert paris.status().lag_ms >= 38_000
