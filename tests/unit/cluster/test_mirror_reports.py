"""The mirror status shown to operators, from the map and the gateways' reports."""

from __future__ import annotations

import pytest
from flotta_cluster.health.cluster_finding import ClusterFinding, finding_of
from flotta_cluster.health.mirror_reports import (
    SILENCE,
    MirrorReport,
    mirrors_on_map,
    reports_of_list,
    span,
    summary,
    with_mirrors,
)
from flotta_cluster.tables.table_options import is_read_only
from flotta_proto.flotta.mirror_pb2 import ListMirrorsResponse, MirrorStatus
from flotta_proto.kvdb import coordinator_pb2 as pb

ROME = "rome:7000"


def mirror_of(name: str = "", **more: bool) -> pb.TableOptions:
    return pb.TableOptions(read_only=True, mirror=pb.MirrorOf(cluster_id="rome", name=name, copy=1, **more))


def cluster() -> pb.ClusterState:
    """`orders` is a mirror, `users` will be one after its first copy, `own` is none."""
    return pb.ClusterState(
        map_version=7,
        tables=[
            pb.TableRecord(table_id="t1", name="orders", options=mirror_of()),
            pb.TableRecord(table_id="t2", name="users/restore-2", options=mirror_of("users")),
            pb.TableRecord(table_id="t3", name="own"),
            pb.TableRecord(table_id="t4", name="old", options=mirror_of(), dropping=True),
        ],
    )


def status(name: str, table_id: str, **more: object) -> MirrorStatus:
    return MirrorStatus(name=name, table_id=table_id, source=ROME, cluster_id="rome", **more)  # type: ignore[arg-type]


def test_map_identifies_mirrors() -> None:
    orders = MirrorReport("orders", "t1", cluster_id="rome")
    users = MirrorReport("users", "t2", cluster_id="rome", whole=False)
    assert list(mirrors_on_map(cluster())) == [orders, users]
    state = pb.ClusterState(partitioning=pb.PartitioningConfig(num_shards=1, options=mirror_of()))
    assert [one.name for one in mirrors_on_map(state)] == ["default"]
    assert summary([orders, users]) == "2 mirrors: 1 being copied"
    assert summary([orders]) == "1 mirror"


def test_gateway_reports_complete_the_mirror_state() -> None:
    """A table that is no mirror any more is left out, and one that cannot be one is not."""
    orders = status("orders", "t1", whole=True, lag_changes=3, lag_ms=400)
    others = [status("old", "t4"), status("own", "", problem="taken")]
    reports = reports_of_list(ListMirrorsResponse(mirrors=[orders, *others]), cluster())
    assert reports == [
        MirrorReport("orders", "t1", ROME, "rome", whole=True, rows=0, lag_changes=3, lag_ms=400),
        MirrorReport("own", None, ROME, "rome", whole=False, rows=0, lag_changes=0, lag_ms=0, problem="taken"),
        MirrorReport("users", "t2", cluster_id="rome", whole=False),
    ]


def test_mirror_that_no_gateway_copies_is_stalled() -> None:
    """Also during its first copy."""
    assert reports_of_list(ListMirrorsResponse(silent=["orders", "users"]), cluster()) == [
        MirrorReport("orders", "t1", cluster_id="rome", problem=SILENCE),
        MirrorReport("users", "t2", cluster_id="rome", whole=False, problem=SILENCE),
    ]


def test_new_mirror_is_not_stalled() -> None:
    """The coordinators do not call it silent before a gateway had the time to report. `orders` has all rows already."""
    reports = reports_of_list(ListMirrorsResponse(silent=["orders"]), cluster())
    assert reports == [
        MirrorReport("orders", "t1", cluster_id="rome", problem=SILENCE),
        MirrorReport("users", "t2", cluster_id="rome", whole=False),
    ]
    assert [finding.subject for finding in with_mirrors([], reports)] == ["orders"]


def test_stalled_mirror_is_a_problem_and_unmirrored_table_a_note() -> None:
    """The notices that the gateway has sent about the same are left out, and no others."""
    notices = [
        finding_of("mirror-stopped", "paris:7000", "mirror orders: the link is cut"),
        finding_of("mirror-stopped", "paris:7000", "mirror own: taken"),
        finding_of("mirror-stopped", "paris:7000", "mirrors: mirror_source names this very cluster"),
        finding_of("node-away", "node-1", "node-1 is away"),
    ]
    reports = [
        MirrorReport("orders", "t1", problem="the link is cut"),
        MirrorReport("own", problem="taken"),
        MirrorReport("users", "t2", whole=True),
    ]
    assert with_mirrors(notices, reports) == (
        *notices[2:],
        ClusterFinding("mirror-stopped", "orders", "mirror orders is stalled: the link is cut"),
        ClusterFinding("mirror-left-out", "own", "own is not mirrored: taken", False),
    )
    assert with_mirrors(notices, []) == tuple(notices)


def test_problem_shared_by_several_mirrors_is_reported_once() -> None:
    cut = "the link is cut"
    reports = [
        *(MirrorReport(f"t{number}", f"id{number}", problem=cut) for number in range(7)),
        MirrorReport("a", problem="taken"),
        MirrorReport("b", problem="taken"),
    ]
    source = finding_of("mirror-stopped", "paris:7000", f"mirrors: {cut}")
    assert with_mirrors([source], reports) == (
        ClusterFinding("mirror-stopped", "", f"mirrors t0, t1, t2, t3, t4 and 2 more are stalled: {cut}"),
        ClusterFinding("mirror-left-out", "", "a, b are not mirrored: taken", False),
    )


def test_summary_covers_all_mirrors_in_one_line() -> None:
    fine = MirrorReport("a", "t1", whole=True, lag_ms=0)
    late, stopped = MirrorReport("b", "t2", whole=True, lag_ms=400), MirrorReport("c", "t3", problem="why")
    copied, promoted = MirrorReport("d", "t4", whole=False), MirrorReport("e", "t5", whole=True, promotion="1 of 2")
    assert summary([]) == summary([MirrorReport("none", problem="taken")]) == ""
    assert summary([fine]) == "1 mirror following"
    assert summary([fine, late]) == "2 mirrors following, 0.4 s behind at most"
    assert summary([fine, late, copied, promoted, stopped]) == (
        "5 mirrors: 2 following, 0.4 s behind at most; 1 being copied; 1 being promoted; 1 stalled"
    )


@pytest.mark.parametrize(
    ("ms", "text"),
    [(0, "0.0 s"), (9_999, "10.0 s"), (10_000, "10 s"), (119_999, "119 s"), (120_000, "2 min"), (7_200_000, "2 h")],
)
def test_durations_are_formatted(ms: int, text: str) -> None:
    assert span(ms) == text


def test_only_an_operator_makes_a_mirror_read_only() -> None:
    assert not is_read_only(pb.TableOptions())
    assert is_read_only(pb.TableOptions(read_only=True))
    assert not is_read_only(mirror_of())
    assert is_read_only(mirror_of(read_only=True))
