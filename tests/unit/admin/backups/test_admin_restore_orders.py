"""Restore requests: permissions, versions, and tables that an earlier restore has left unfinished."""

from __future__ import annotations

import json
from typing import Any

import pytest
from flotta_admin.backups.restoring.restored_permissions import describe_access
from flotta_admin.backups.restoring.restored_versions import revision_base
from flotta_admin.backups.restoring.unfinished import check_names, wanted_tables
from flotta_backup.expired_rows import ExpiredRows
from flotta_backup.format import armada_manifest
from flotta_backup.format.armada_manifest import SavedFile
from flotta_backup.format.manifest import decode, encode
from flotta_backup.format.saved_permissions import permissions_of, saved_grants
from flotta_backup.restore_plan import RestoreSpec, Target, targets, with_default_replicas
from flotta_cluster.error_info import ErrorReason
from flotta_cluster.errors import AlreadyExists, InvalidArgument, PreconditionFailed, ServiceError
from flotta_proto.flotta import access_pb2 as access
from flotta_proto.flotta.operator_pb2 import ListUnfinishedResponse
from flotta_proto.kvdb import coordinator_pb2 as kvdb
from flotta_runtime.saved_rows import RowBlock, SavedRow

from tests.harness.refusals import has_reason
from tests.unit.admin.saved_manifests import manifest, saved


def state_of(*names: str) -> kvdb.ClusterState:
    """Tables with 4 shards each."""
    records = [
        kvdb.TableRecord(table_id=f"t{number}", name=name, num_shards=4, replication_factor=3)
        for number, name in enumerate(names, start=10_001)
    ]
    return kvdb.ClusterState(cluster_id="here", tables=records)


@pytest.mark.parametrize(
    ("name", "saved_factor", "auto_grow", "resumes", "factor"),
    [
        ("orders", 1, False, False, 3),
        ("orders", 5, False, False, 5),
        ("orders", 1, False, True, 1),
        ("default", 1, True, False, 3),
        ("default", 1, False, False, 2),
    ],
)
def test_new_tables_get_at_least_the_default_factor(name, saved_factor, auto_grow, resumes, factor) -> None:
    state = kvdb.ClusterState(auto_grow=auto_grow, nodes={"a": {}, "b": {}})
    (target,) = with_default_replicas([Target(saved("a", "t10001"), name, 1, saved_factor, resumes)], state, 3)
    assert target.replication_factor == factor


@pytest.mark.parametrize(
    ("name", "extension_ms", "times", "total", "recoverable"),
    [
        ("orders", 0, [0, 90, 150, 300, 150], 3, 1),
        ("orders", 20, [0, 90, 170, 320, 150], 3, 1),
        ("orders", 100, [0, 90, 250, 400, 150], 2, 0),
        ("ns/flotta-locks", 100, [0, 90, 150, 300, 150], 3, 0),
    ],
)
def test_ttls_of_the_applications_live_rows_are_extended(name, extension_ms, times, total, recoverable) -> None:
    expiry_times = {b"lasting": 0, b"gone before": 90, b"gone since": 150, b"alive": 300, b"!q{mail}": 150}
    rows = [SavedRow(key, b"", 1, 1, 1, expire_ms) for key, expire_ms in expiry_times.items()]
    backup = manifest(saved("a", "g10001")).model_copy(update={"begun_ms": 100, "ended_ms": 160})
    expired = ExpiredRows(backup, extension_ms)
    loaded = expired.extend(Target(saved("a", "g10001"), name, 1, 1), RowBlock.of(rows), 200)
    assert [row.expire_ms for row in loaded] == times
    assert (expired.total, expired.recoverable) == (total, recoverable)
    assert bool(expired.describe()) == bool(recoverable)


def test_repeated_restores_never_reuse_a_version() -> None:
    """Each cluster gives a million versions a second until it is lost. Then the backup is restored again."""
    saved_ms, newest = 1_000_000, 500
    now_ms, base = saved_ms, newest
    for lived_s in (60, 1, 3_600, 365 * 86_400):
        given_ms, now_ms = base + 1_000_000 * lived_s, now_ms + 1_000 * lived_s
        base = revision_base(newest, saved_ms, now_ms)
        assert base > newest + (1 << 32)
        assert base > given_ms
    assert revision_base(newest, now_ms, 0) > newest + (1 << 32), "a clock that is behind"
    assert revision_base(newest, 0, 1 << 60) < 1 << 52, "a clock that is far ahead"


def credentials(*grants: tuple[str, str, int]) -> access.AccessState:
    credentials: dict[str, access.Credential] = {}
    for name, table, right in grants:
        scope = access.TABLE if table else access.ALL_TABLES
        one = credentials.setdefault(name, access.Credential(name=name, tokens=[access.Token(digest="ab" * 32)]))
        one.grants.add(scope=scope, table=table, right=access.Right.ValueType(right), rate=7 if right == 1 else 0)
    return access.AccessState(credentials=credentials.values())


def test_table_options_contain_permissions_but_no_tokens() -> None:
    state = credentials(("anonymous", "", 3), ("anonymous", "t1", 0), ("app", "t1", 2), ("search", "t1", 1))
    rights = permissions_of(state, "t1")
    assert rights == {
        "anonymous": {"right": "none"},
        "app": {"right": "write"},
        "search": {"right": "read", "rate": 7},
    }
    assert permissions_of(state, "t2") == permissions_of(access.AccessState(), "t1") == {}
    assert permissions_of(credentials(("anonymous", "", 0)), "t1") == {"anonymous": {"right": "none"}}
    assert [(grant.credential, grant.right, grant.rate) for grant in saved_grants(rights)] == [
        ("anonymous", 0, 0),
        ("app", 2, 0),
        ("search", 1, 7),
    ]
    written = encode(manifest(saved("default", "default"), saved("secrets", "t1", rights=rights)))
    assert b"ab" * 32 not in written
    decoded = decode(written)
    assert decoded.has_rights and decoded.tables[1].options == {"rights": rights}


@pytest.mark.parametrize(
    "wrong",
    [{"a": {}}, {"a": {"right": "all"}}, {"a": {"right": []}}, {"a": {"right": "read", "rate": "x"}}]
    + [{"a": one} for one in (1, [], "right", None)],
)
def test_inconsistent_permissions_count_as_corruption(wrong: dict[str, Any]) -> None:
    with pytest.raises(
        PreconditionFailed, match="the backup is corrupt: secrets", check=has_reason(ErrorReason.CORRUPT)
    ):
        targets(manifest(saved("secrets", "t1", rights=wrong)), RestoreSpec())


def test_a_backup_of_an_open_default_keeps_the_first_format() -> None:
    """Earlier releases can read it, and ignore `has_rights`. Their own backups do not say who may use the table."""
    written = json.loads(encode(manifest(saved("default", "default"))))
    assert (written["flotta_backup"], written["has_rights"]) == (1, True)
    assert decode(json.dumps(written).encode()).has_rights
    del written["has_rights"]
    assert not decode(json.dumps(written).encode()).has_rights
    with pytest.raises(ValueError, match="parts that this release does not know"):
        decode(json.dumps({**written, "has_right3": True}).encode())


def test_armada_backup_keeps_permissions_and_the_time_of_its_rows() -> None:
    files = [SavedFile(name="t", file_name="t.bak", md5="0" * 32, rights={"anonymous": {"right": "read"}})]
    document = armada_manifest.encode(files, 1_000, 2_500)
    assert armada_manifest.decode(document) == files
    assert armada_manifest.finished_ms(document, 9_000) == 2_500
    assert armada_manifest.finished_ms(document, 2_000) == 2_500, "a restore that resumes later gets the same time"
    far = armada_manifest.encode(files, 1_000, 2_500 + armada_manifest.AHEAD_MS_MAX)
    assert armada_manifest.finished_ms(far, 2_000) == 1
    of_go = b'{"finished":"2024-02-03T04:05:06.123456789+01:00","tables":[]}'
    assert armada_manifest.finished_ms(of_go, 1 << 42) == 1_706_929_506_123
    assert armada_manifest.finished_ms(b'{"tables":[]}', 9_000) == 1
    by_armada = armada_manifest.decode(b'{"tables":[{"name":"t","type":"x","file_name":"t.bak","md5":"%032d"}]}' % 0)
    assert by_armada is not None
    assert armada_manifest.outline(files).has_rights and not armada_manifest.outline(by_armada).has_rights


@pytest.mark.parametrize("name", ["ns/my-app", "a\\b", "n" * 241])
def test_armada_backup_has_a_file_for_any_table_name(name: str) -> None:
    assert armada_manifest.file_of(name, 3) == "table-3.rows"
    assert SavedFile(name=name, file_name=armada_manifest.file_of(name, 3), md5="0" * 32)


def left(name: str, saved_name: str, backup: str = "b") -> ListUnfinishedResponse.Table:
    return ListUnfinishedResponse.Table(name=name, saved_name=saved_name, backup=backup, directory="monday")


def test_request_resumes_an_interrupted_restore() -> None:
    both, state = manifest(saved("a", "t1"), saved("b", "t2")), state_of("a", "copy", "used")
    unfinished = [left("a", "a"), left("copy", "b")]

    def made(ordered: RestoreSpec, backup: str = "b") -> list[tuple[str, str, int, bool]]:
        planned = wanted_tables(both, ordered, backup, unfinished, state)
        return [(shard.saved.name, shard.name, shard.num_shards, shard.resumes) for shard in planned]

    assert made(RestoreSpec()) == [("a", "a", 4, True), ("b", "copy", 4, True)]
    assert made(RestoreSpec(["b"], {"b": "copy"}, num_shards=4)) == [("b", "copy", 4, True)]
    assert made(RestoreSpec(["b"])) == [("b", "b", 1, False)], "a table of its own"
    refusals: list[tuple[RestoreSpec, str, type[ServiceError], str]] = [
        (RestoreSpec(["b"], {"b": "copy"}, num_shards=5), "b", InvalidArgument, "num_shards: .* has 4"),
        (RestoreSpec(["a"], replication_factor=1), "b", InvalidArgument, "replication_factor: .* has 3"),
        (RestoreSpec(["a"], {"a": "copy"}), "b", PreconditionFailed, "copy is only partly restored from monday"),
        (RestoreSpec(), "another", PreconditionFailed, "a is only partly restored from monday"),
    ]
    for ordered, backup, kind, words in refusals:
        with pytest.raises(kind, match=words):
            made(ordered, backup)
    with pytest.raises(AlreadyExists, match="'used' already"):
        check_names(wanted_tables(both, RestoreSpec(["a"], {"a": "used"}), "b", [], state), state)


def test_lock_on_the_new_cluster_does_not_block_restore() -> None:
    backup, locks = manifest(saved("a", "t1"), saved("ns/flotta-locks", "t2")), "ns/flotta-locks"

    def names(ordered: RestoreSpec, state: kvdb.ClusterState) -> list[str]:
        return [one.name for one in wanted_tables(backup, ordered, "b", [], state)]

    assert names(RestoreSpec(), state_of()) == ["a", locks]
    assert names(RestoreSpec(), state_of(locks)) == ["a"]
    assert names(RestoreSpec([locks]), state_of(locks)) == [locks], "asked for by name, it is refused later"


def test_outcome_reports_closed_tables_and_unknown_permissions() -> None:
    state = state_of("secrets", "my orders")
    ruled = {"anonymous": {"right": "none"}, "app": {"right": "write"}, "search": {"right": "none"}}
    planned_tables = [
        Target(saved("s", "t1", rights=ruled), "secrets", 1, 1),
        Target(saved("o", "t2"), "my orders", 1, 1),
    ]
    known = credentials(("anonymous", "", 3), ("anonymous", "t10001", 0))
    note = describe_access(manifest(*(one.saved for one in planned_tables)), planned_tables, state, known)
    assert note == (
        "; clients without a token may not use secrets, and `flotta credential grant anonymous write --table secrets` "
        "lets them write to secrets; app could use secrets, but there is no such credential here: create it, and grant "
        "that again; search could not use secrets, and there is no such credential here: if you create it, revoke that "
        "again"
    )
    old = manifest(planned_tables[1].saved, has_rights=False)
    assert describe_access(old, planned_tables[1:], state, known) == (
        "; all clients can use my orders, because the backup does not record permissions: `flotta credential "
        "revoke anonymous "
        "--table 'my orders'` closes my orders"
    )
    assert describe_access(manifest(planned_tables[1].saved), planned_tables[1:], state, known) == ""


@pytest.mark.parametrize("right", [0, 1])
def test_outcome_does_not_suggest_opening_a_secured_cluster(right):
    target = Target(saved("o", "t2"), "orders", 1, 1)
    secured = credentials(("anonymous", "", right))
    assert describe_access(manifest(target.saved), [target], state_of("orders"), secured) == ""
