"""A mirror keeps the tables and rows that it removes."""

from __future__ import annotations

from collections.abc import Iterator

import grpc.aio
import pytest
from flotta_coordinator.core import checks
from flotta_gateway.core.mirror_failures import MirrorFailure
from flotta_gateway.mirrors import gone_sources, mirrors
from flotta_gateway.mirrors.replication import source_shard
from flotta_gateway.mirrors.replication.kept_rows import CANNOT_KEEP
from flotta_gateway.mirrors.replication.source_checks import UNPROVEN
from flotta_proto.flotta import tables_pb2
from flotta_proto.flotta.mirror_pb2 import (
    CopyMirrorRequest,
    DescribeRequest,
    RestoreKeptRequest,
    SetMirrorIndexesRequest,
)
from flotta_proto.flotta.mirror_pb2_grpc import SourcesStub
from flotta_proto.flotta.operator_pb2 import SetShardCountRequest
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_proto.flotta.tables_pb2_grpc import TablesStub
from flotta_proto.kvdb import gateway_pb2 as kv
from flotta_storage.requests.hints import Hints

from tests.harness.cluster.earlier_states import give_no_uids, name_no_terms, store_no_witnesses
from tests.simulation.calm_cluster import small_cluster
from tests.simulation.cluster.coordinator_requests import order
from tests.simulation.mirrors.kept_sites import MONDAY, Pair
from tests.simulation.mirrors.mirrored_sites import KEYS
from tests.simulation.worlds.cluster.sites import site

pytestmark = pytest.mark.slow


@pytest.fixture
def sites(monkeypatch: pytest.MonkeyPatch) -> Iterator[Pair]:
    monkeypatch.setattr(gone_sources, "DROP_AFTER_MS", 2_000)
    monkeypatch.setattr(mirrors, "ROUND_MS", 1_000)
    with small_cluster(shards=2) as cluster:
        yield Pair(cluster)


def keep_for(monkeypatch: pytest.MonkeyPatch, duration: str) -> None:
    settings = site.gateway_settings
    monkeypatch.setattr(site, "gateway_settings", lambda *args, **more: settings(*args, mirror_keep=duration, **more))


def test_dropped_table_is_readable_unlisted_and_can_be_restored(sites: Pair) -> None:
    sites.begin_with_orders()
    kept = sites.set_orders_aside()
    assert kept.kept.until_ms - kept.kept.since_ms == 7 * 86_400_000
    assert sites.table("orders") is None and sites.get(kept.name, KEYS[0]).kv.value == b"monday"
    assert sites.write(kept.name).status.code == kv.Status.PRECONDITION_FAILED
    assert [table.name for table in sites.in_paris(TablesStub, "List", tables_pb2.ListTablesRequest()).tables] == [
        "default"
    ]
    assert not sites.in_paris(SourcesStub, "Describe", DescribeRequest()).tables

    sites.ask_paris("Restore", RestoreKeptRequest(table_id=kept.table_id, name="orders"))
    sites.rome.wait(500)
    assert sites.values_of(sites.table("orders")) == MONDAY
    assert sites.write("orders").status.code == kv.Status.OK


def test_new_copy_keeps_only_what_it_changes_with_its_versions(sites: Pair) -> None:
    sites.put_all(b"monday")
    sites.begin()
    before = sites.get("default", KEYS[1]).kv
    assert not sites.kept("default")
    sites.outage()
    sites.until_equal()
    (kept,) = sites.kept("default")
    assert sites.values_of(kept) == dict.fromkeys(KEYS[:2], b"monday")
    assert sites.get(kept.name, KEYS[1]).kv == before


def test_copy_that_changes_nothing_keeps_nothing(sites: Pair) -> None:
    sites.put_all(b"monday")
    sites.begin()
    sites.order_copy()
    sites.rome.wait(5_000)
    assert [status.whole for status in sites.statuses()] == [True] and not sites.kept("default")


def test_kept_tables_go_after_their_retention(sites: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    keep_for(monkeypatch, "1m")
    sites.begin_with_orders()
    kept = sites.set_orders_aside()
    sites.rome.wait(50_000)
    assert sites.kept("orders")
    sites.until(lambda: kept.table_id not in sites.paris.world.map_rules.newest.tables)


def test_nothing_is_kept_without_a_retention(sites: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    keep_for(monkeypatch, "0")
    sites.put_all(b"monday")
    sites.begin_with_orders()
    sites.source.drop("orders")
    sites.outage()
    sites.until_equal()
    sites.until(lambda: list(sites.paris.world.map_rules.newest.tables) == ["default"])


@pytest.mark.parametrize("obstacle", ["disk", "table limit"])
def test_copy_stalls_until_its_rows_can_be_kept(sites: Pair, obstacle: str, monkeypatch: pytest.MonkeyPatch) -> None:
    sites.put_all(b"monday")
    sites.begin()
    with monkeypatch.context() as patch:
        if obstacle == "disk":
            patch.setattr(Hints, "lack_of_space", lambda _, job, __: "the disk is full" * (job == "the kept rows"))
        else:
            patch.setattr(checks, "TABLES_MAX", 1)
        sites.outage()
        sites.until(lambda: any(CANNOT_KEEP in status.problem for status in sites.statuses()))
        assert sites.values_of(sites.table("default")) == MONDAY
    sites.until_equal()
    assert sites.values_of(sites.kept("default")[0]) == dict.fromkeys(KEYS[:2], b"monday")


@pytest.mark.parametrize("merges", [False, True])
def test_replacement_that_another_copy_interrupts_goes_on_and_keeps_the_old_rows(
    sites: Pair, merges: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fill_new_orders(value: bytes) -> None:
        request = tables_pb2.CreateTableRequest(name="orders", num_shards=2, replication_factor=1, token=value.hex())
        sites.source._until_answered(TablesStub, "Create", request)
        fill_orders(value)

    def fill_orders(value: bytes) -> None:
        for key in KEYS:
            sites.source.put_value(key, value, "orders")

    def lack_of_space(_, job: str, shard_id: str) -> str:
        return "the disk is full" if job == "the kept rows" and shard_id.endswith("1") else ""

    sites.begin()
    fill_new_orders(b"monday")
    sites.until(lambda: sites.values_of(sites.table("orders")) == MONDAY)
    with monkeypatch.context() as patch:
        patch.setattr(Hints, "lack_of_space", lack_of_space)
        sites.cut()
        sites.source.drop("orders")
        sites.rome.wait(3_000)
        fill_new_orders(b"tuesday")
        sites.rome.world.world.network.heal()
        sites.until(lambda: b"tuesday" in sites.values_of(sites.table("orders")).values())
        sites.cut()
        fill_orders(b"friday")
        if merges:
            merge = SetShardCountRequest(table="orders", num_shards=1)
            assert order(sites.rome, OperatorStub, "SetShardCount", merge).success
        sites.heal()
        sites.until(lambda: sites.table("orders").mirror.copy == 3)
        assert not any(table.kept.whole for table in sites.kept("orders"))
    sites.until(lambda: sites.values_of(sites.table("orders")) == dict.fromkeys(KEYS, b"friday"))
    sites.until(lambda: not sites.table("orders").mirror.replacing_copy)
    assert {row for table in sites.kept("orders") for row in sites.values_of(table).items()} >= MONDAY.items()
    assert [sites.values_of(table) for table in sites.kept("orders") if table.kept.whole] == (
        [] if merges else [MONDAY]
    )
    assert not sites.table("orders").mirror.rolled_back


def test_copy_goes_on_if_the_source_names_its_first_term_meanwhile(
    sites: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(source_shard, "PAGE_ROWS", 2)
    monkeypatch.setitem(source_shard.SourceShard.changes.__kwdefaults__, "bytes_max", 300)
    read_page = source_shard.SourceShard.page

    async def first_page_only(shard, start: bytes, after: int):
        if start:
            raise MirrorFailure("held")
        return await read_page(shard, start, after)

    sites.put_all(b"monday")
    with monkeypatch.context() as patch:
        name_no_terms(patch)
        sites.begin()
        patch.setattr(source_shard.SourceShard, "page", first_page_only)
        sites.order_copy()
        sites.rome.wait(5_000)
        sites.put_all(b"t" * 200)
    sites.until_equal()
    assert sites.table("default").mirror.copy == 2


def test_kept_table_cannot_be_made_writable(sites: Pair) -> None:
    sites.begin_with_orders()
    request = tables_pb2.SetTableOptionsRequest(name=sites.set_orders_aside().name, read_only=False)
    with pytest.raises(grpc.aio.AioRpcError, match="flotta mirror restore"):
        sites.in_paris(TablesStub, "SetOptions", request)


def test_mirror_that_has_stopped_for_a_rollback_outlives_a_drop_and_its_gateways(sites: Pair) -> None:
    sites.begin_with_orders()
    disks = sites.disks()
    sites.source.put_value(b"lost", b"tuesday", "orders")
    sites.until(lambda: b"lost" in sites.values_of(sites.table("orders")))
    sites.restart(disks)
    sites.until(lambda: sites.table("orders").mirror.rolled_back)
    sites.source.drop("orders")
    sites.restart_gateways()
    sites.rome.wait(15_000)
    assert sites.values_of(sites.table("orders")) == MONDAY | {b"lost": b"tuesday"}


def test_coordinators_refuse_what_an_older_gateway_takes_from_the_source_of_a_stopped_mirror(sites: Pair) -> None:
    sites.begin_with_orders()
    disks = sites.disks()
    sites.source.put_value(b"lost", b"tuesday", "orders")
    sites.until(lambda: b"lost" in sites.values_of(sites.table("orders")))
    sites.restart(disks)
    sites.until(lambda: sites.table("orders").mirror.rolled_back)
    table_id = sites.table("orders").table_id
    index = {"name": "n", "fields": [{"path": "n", "type": "INT"}]}
    requests = {
        "SetIndexes": SetMirrorIndexesRequest(table_id=table_id, indexes=[index]),
        "Copy": CopyMirrorRequest(table_id=table_id, copy=1),
    }
    for method, request in requests.items():
        with pytest.raises(grpc.aio.AioRpcError, match="takes no changes from there"):
            sites.ask_paris(method, request)


def test_mirror_resumes_once_the_source_has_its_right_disks_again(sites: Pair) -> None:
    sites.begin_with_orders()
    older = sites.disks()
    sites.source.put_value(b"lost", b"tuesday", "orders")
    sites.until(lambda: b"lost" in sites.values_of(sites.table("orders")))
    sites.rome.wait(1_000)
    newer = sites.disks()
    sites.restart(older)
    sites.until(lambda: sites.table("orders").mirror.rolled_back)
    sites.restart(newer)
    sites.until(lambda: not sites.table("orders").mirror.rolled_back)
    assert sites.table("orders").mirror.copy == 1


def test_write_through_a_mirror_never_reaches_another_table_with_its_id(sites: Pair) -> None:
    disks = sites.disks()
    sites.begin_with_orders()
    lost_id = sites.source.table_id("orders")
    sites.restart(disks)
    sites.source.create("invoices")
    assert sites.source.table_id("invoices") == lost_id
    assert sites.write("orders").status.code == kv.Status.PRECONDITION_FAILED
    sites.source.put_value(b"own", b"row", "invoices")
    sites.until(lambda: sites.values_of(sites.table("invoices")) == {b"own": b"row"})
    assert sites.values_of(sites.table("orders")) == MONDAY


def test_existing_mirror_gets_its_ids_without_a_new_copy(sites: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        give_no_uids(patch)
        name_no_terms(patch)
        store_no_witnesses(patch)
        sites.begin_with_orders()
        assert not sites.table("orders").mirror.source_uid
    replicas = list(sites.paris.world.storages[0].table)
    sites.rome.until(lambda: all(replica.witnesses() for replica in replicas), 300_000, step_ms=1_000)
    mirror = sites.table("orders").mirror
    assert (mirror.copy, mirror.source_uid) == (1, sites.rome.world.map_rules.newest.table_named("orders").uid)
    assert mirror.source_uid and not any(status.problem == UNPROVEN for status in sites.statuses())
