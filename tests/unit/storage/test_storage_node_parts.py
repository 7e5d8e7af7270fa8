"""The small parts of a node: records, map model, reports, frames, demands, settings."""

from __future__ import annotations

import socket
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
from flotta_consensus.api import Members, RoleChange
from flotta_embedded.testing import SimEngine
from flotta_proto.kvdb import coordinator_pb2
from flotta_replica.codec import encode_value
from flotta_runtime.config.settings_load import SettingsError, load_settings
from flotta_runtime.network.listening import all_interfaces
from flotta_runtime.rpc.coordinator_link import CoordinatorLink
from flotta_runtime.rpc.server import Channel
from flotta_storage.cluster.map_model import MapModel
from flotta_storage.core.limits import TableRule
from flotta_storage.core.moves import LearnerProgress
from flotta_storage.core.replica_decisions import LocalReplica, Origin
from flotta_storage.replicas.records import SPACE, NodeRecords, RecordsError
from flotta_storage.requests.guarantees import STRONG, Demand, ReadConsistency, demand
from flotta_storage.settings import StorageSettings
from flotta_storage.upkeep.heartbeat import ReportSchedule, report_of

REPLICA = LocalReplica(100, 1 << 32 | 7, "shard-3", Origin.CREATION, (1 << 32 | 7, 2 << 32 | 8), "default", 3, 8, 55)


def open_records(engine: SimEngine, *, formed: bool = False, **about: object) -> NodeRecords:
    values: dict[str, object] = {"node_id": "node-1", "node_num": 1, "cluster_id": "c", **about}
    return NodeRecords.open(engine, formed=formed, **values)  # type: ignore[arg-type]


def test_records_survive_a_power_cut_after_every_change() -> None:
    engine = SimEngine()
    records = open_records(engine)
    steps = [
        lambda: records.record_creation([REPLICA], 9),
        lambda: records.mark_made([100]),
        lambda: records.remember_addresses({1: "a:1", 2: "b:2"}),
        lambda: records.remember_rules({"t10001": TableRule("orders", read_only=True)}, 7),
        lambda: records.mark_removed(100, 12),
    ]
    for step in steps:
        step()
        expected = (records.state, records.addresses(), records.rules())
        engine.crash()
        records = open_records(engine, formed=True)
        assert (records.state, records.addresses(), records.rules()) == expected
    assert records.rules() == ({"t10001": TableRule("orders", read_only=True)}, 7)
    assert records.state.replicas == {}
    assert records.state.tombstones == {REPLICA.replica}
    assert records.state.acted_version == 12


def test_table_options_survive_restart_and_are_rewritten_only_when_changed() -> None:
    engine = SimEngine()
    rules = {
        "t10001": TableRule("orders", closed=True),
        "t10002": TableRule("lines", read_only=True, restoring=True),
        "t10003": TableRule("notes", value_bytes_max=9),
        "t10004": TableRule("parts", read_only=True, mirror_copy=3),
        "t10005": TableRule("ns/jobs", read_only=True, moved=True),
        "t10006": TableRule("carts", read_only=True, mirror_copy=1, mirror_stopped=True),
    }
    open_records(engine).remember_rules(rules, 7)
    engine.crash()
    records = open_records(engine, formed=True)
    records.remember_rules(rules, 8)
    assert records.rules() == (rules, 7)
    promoted = {table_id: rule for table_id, rule in rules.items() if not rule.mirror_copy}
    records.remember_rules(promoted, 9)
    assert records.rules() == (promoted, 9)


def test_mirror_copies_are_forgotten_along_with_their_rules() -> None:
    """An earlier release, which runs in between, does not know them."""
    engine = SimEngine()
    open_records(engine).remember_rules({"t10004": TableRule("parts", read_only=True, mirror_copy=3)}, 7)
    engine.write(SPACE, [(b"rules", encode_value([8, {"t10004": ["parts", True, 0, False, False]}]))], [])
    assert open_records(engine, formed=True).rules() == ({"t10004": TableRule("parts", read_only=True)}, 8)


def test_records_of_another_node_and_lost_records_are_refused() -> None:
    engine = SimEngine()
    open_records(engine)
    with pytest.raises(RecordsError, match="of node node-1 number 1 of cluster c, not of node node-1 number 2"):
        open_records(engine, node_num=2)
    with pytest.raises(RecordsError, match="its record of them is gone"):
        open_records(SimEngine(), formed=True)


def state(version: int, cluster_id: str = "c", **shards: str) -> coordinator_pb2.ClusterState:
    cluster = coordinator_pb2.ClusterState(map_version=version, cluster_id=cluster_id)
    for number, (name, leader) in enumerate(sorted(shards.items())):
        cluster.shards[name].CopyFrom(record(name, leader, number + 1))
    cluster.partitioning.num_shards = len(shards)
    return cluster


def record(name: str, leader: str, group: int) -> coordinator_pb2.ShardRecord:
    detail = coordinator_pb2.ShardDetail(group_id=group, shard_count=1, table="default")
    return coordinator_pb2.ShardRecord(shard_id=name, leader=leader, epoch=1, detail=detail)


def take_delta(model: MapModel, delta: coordinator_pb2.ShardMapDelta) -> None:
    following = model.map.with_delta(delta)
    assert following is not None, "changes are missing"
    model.take(following, delta)


def test_node_that_is_only_registered_is_not_contacted() -> None:
    """Requests to other nodes carry the internal token."""
    nodes = {
        "joined": coordinator_pb2.NodeRecord(address="a:1", detail=coordinator_pb2.NodeDetail(node_num=1)),
        "registered": coordinator_pb2.NodeRecord(address="b:1"),
    }
    model = MapModel()
    model.take(model.map.with_state(coordinator_pb2.ClusterState(map_version=1, nodes=nodes)))
    assert model.view.nodes == {"joined": "a:1"}


def test_delta_changes_only_its_own_shards() -> None:
    model = MapModel()
    model.take(model.map.with_state(state(5, a="node-1", b="node-2")))
    before = model.view
    delta = coordinator_pb2.ShardMapDelta(
        new_map_version=7, previous_map_version=4, shards=[record("a", "node-9", 1)], removed_shards=["b"]
    )
    take_delta(model, delta)
    assert (model.version, model.shard("b")) == (7, None)
    changed = model.shard("a")
    assert changed is not None and changed.leader == "node-9"
    assert {shard.leader for shard in before.shards.values()} == {"node-1", "node-2"}, "a view does not change"


def test_shard_recreated_after_a_merge_has_only_its_new_group() -> None:
    model = MapModel()
    model.take(model.map.with_state(state(5, a="node-1", b="node-2")))
    delta = coordinator_pb2.ShardMapDelta(new_map_version=9, previous_map_version=5, shards=[record("b", "node-2", 7)])
    take_delta(model, delta)
    assert sorted(model.view.shards) == [1, 7] and model.changed == {7}


def test_nodes_that_were_removed_are_not_present() -> None:
    """No token is sent to an address that may belong to another host by now."""
    model = MapModel()
    assert model.present((1, 2)) == (1, 2), "there is no map yet"
    there = state(5)
    there.nodes["node-1"].CopyFrom(coordinator_pb2.NodeRecord(node_id="node-1", address="n1:1"))
    there.nodes["node-1"].detail.node_num = 1
    model.take(model.map.with_state(there))
    assert model.present((1, 2)) == (1,)


def test_reports_are_sent_when_they_changed_or_are_old() -> None:
    book = ReportSchedule(report_ms=5_000)
    led = {1: ("term 2",)}
    assert book.due(led, 0) == led
    assert book.due(led, 1) == led, "not accepted yet"
    book.accepted(led, 1)
    assert book.due(led, 100) == {}
    assert book.due(led, 5_001) == led
    assert book.due({1: ("term 3",)}, 100) == {1: ("term 3",)}
    assert book.due({}, 100) == {}
    assert book.due(led, 101) == led, "leadership came back: it is news again"


def test_report_includes_the_progress_of_a_new_replica() -> None:
    machine = SimpleNamespace(members=lambda: Members((1,), (4,)), applied_index=lambda: 9)
    state = SimpleNamespace(epoch=1, conf_index=1, shard_count=1, sealed=False)
    replica: Any = SimpleNamespace(group=7, replica=1, shard_id="shard-3", machine=machine, state=lambda: state)
    roles: Any = SimpleNamespace(role=lambda group: RoleChange(group, True, 2, 1))
    duties: Any = SimpleNamespace(
        progress=lambda group: LearnerProgress({4: 100}, copying=True, copied={4: 12}),
        splitting=SimpleNamespace(whole=lambda group: False),
        merging=SimpleNamespace(caught_up=lambda replica: 0),
    )
    report = report_of(replica, roles, None, duties)
    assert report is not None and report.progress.copying
    assert [(lag.replica_id, lag.entries, lag.copied) for lag in report.progress.lags] == [(4, 100, 12)]


@pytest.mark.parametrize(
    ("asked", "wanted"),
    [
        ((0, 0, 0, 0), STRONG),
        ((1, 2, 500, 7), STRONG),
        ((0, 2, 0, 0), STRONG),
        ((2, 1, 0, 0), STRONG),
        ((0, 1, 0, 7), Demand(ReadConsistency.SESSION, 7)),
        ((2, 1, 300, 7), Demand(ReadConsistency.SESSION, 7, 300)),
        ((2, 0, 300, 0), Demand(ReadConsistency.BOUNDED, 0, 300)),
        ((2, 2, 0, 0), Demand(ReadConsistency.EVENTUAL)),
        ((2, 2, 0, 7), Demand(ReadConsistency.EVENTUAL)),
    ],
)
def test_a_read_gets_at_least_what_it_asks_for(asked: tuple[int, int, int, int], wanted: Demand) -> None:
    assert demand(*asked) == wanted


def settings(*flags: str) -> StorageSettings:
    return load_settings(StorageSettings, [*flags, "--internal-token", "t"], {})


def test_one_stub_is_created_per_coordinator_connection() -> None:
    """Renewed certificates come with a new connection; over the old one all heartbeats would end."""
    dialled: list[str] = []

    def dial(address: str) -> Channel:
        dialled.append(address)
        return cast("Channel", SimpleNamespace(grpc=address))

    link = CoordinatorLink(("a:1", "b:2"), dial)
    first = link.stub(list, "a:1")
    assert first == ["a", ":", "1"]
    assert link.stub(list, "a:1") is first
    assert link.stub(set, "a:1") == {"a", ":", "1"}
    assert link.stub(list, "b:2") == ["b", ":", "2"]
    assert dialled == ["a:1", "b:2"]
    cast("SimpleNamespace", link.channels["a:1"]).grpc = "n:1"  # with replaced certificates
    assert link.stub(list, "a:1") == ["n", ":", "1"]
    assert link.stub(list, "b:2") == ["b", ":", "2"]


def test_settings() -> None:
    made = settings("--node-id", "node-2", "--listen", "0.0.0.0:8002", "--data-dir", "/tmp/x", "--zone", "z")
    assert made.advertised(8002) == "localhost:8002"
    assert made.data_dir == Path("/tmp/x")
    assert settings("--listen", "10.0.0.1:0").advertised(77) == "10.0.0.1:77"
    assert settings("--advertise", "node1:8001").advertised(77) == "node1:8001"
    assert settings("--advertise", "node1:8001").listen == all_interfaces("node1:8001")
    assert settings("--advertise", "10.0.0.1:9").listen == "0.0.0.0:8001"
    assert settings("--advertise", "[fd00::1]:9").listen == "[::]:8001"
    assert settings("--advertise", "[fd00::1]:9", "--listen", "10.0.0.1:9").listen == "10.0.0.1:9"
    with pytest.raises(SettingsError, match="coordinators"):
        settings("--coordinators", "localhost")
    with pytest.raises(SettingsError, match="value_bytes_max"):
        load_settings(StorageSettings, [], {"KVDB_INTERNAL_GRPC_TOKEN": "t", "FLOTTA_STORAGE_VALUE_BYTES_MAX": "0"})


@pytest.mark.parametrize(
    ("given", "words"),
    [("31MiB", "memory_bytes: 31MiB is out of range; it must be 32MiB to "), ("999TiB", "the memory of this machine")],
)
def test_invalid_memory_setting_is_refused_with_the_limits(given: str, words: str) -> None:
    with pytest.raises(SettingsError, match=words):
        settings("--memory-bytes", given)
    assert settings("--memory-bytes", "33MiB").memory_bytes == 33 << 20


def test_machine_name_defaults_to_the_host() -> None:
    assert settings().machine == socket.gethostname()
    assert settings("--machine", "db1").machine == "db1"
    for name, words in (("x" * 254, "machine: .* at most 253"), ("a\nb", "machine: must be printable")):
        with pytest.raises(SettingsError, match=words):
            settings("--machine", name)


@pytest.mark.parametrize(("available_mib", "default_mib"), [(256, 80), (16_001, 2_000), (1 << 20, 8_192)])
def test_only_a_standalone_node_takes_an_eighth_of_the_memory(
    monkeypatch: pytest.MonkeyPatch, available_mib: int, default_mib: int
) -> None:
    def available_bytes(*, unthrottled: bool = False) -> int:
        return available_mib << 20 if unthrottled else 1 << 50

    monkeypatch.setattr("flotta_storage.settings.available_bytes", available_bytes)
    assert settings().memory_bytes == default_mib << 20
    assert settings("--memory-bytes", "1GiB").memory_bytes == 1 << 30, "a setting may exceed `memory.high`"
    assert StorageSettings(internal_token="t").memory_bytes == 80 << 20
