"""Credentials go from one cluster's state through a manifest into another's, by the coordinators' real transitions."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

import pytest
from flotta_admin.backups.restoring.restored_credentials import Change, plan, saved_ids
from flotta_admin.backups.restoring.restored_permissions import missing_credentials
from flotta_backup.format.manifest import Manifest, decode, encode
from flotta_backup.format.saved_permissions import credentials_of
from flotta_backup.restore_plan import Target
from flotta_cluster.errors import PreconditionFailed
from flotta_cluster.permissions import ALL_TABLES, ANONYMOUS, CLUSTER, Right
from flotta_coordinator import wire
from flotta_coordinator.api import access_service
from flotta_coordinator.core.commands.access_commands import (
    BindCertificate,
    CreateCredential,
    DropCredential,
    RotateCredential,
    SetGrant,
)
from flotta_coordinator.core.commands.table_commands import CreateTable
from flotta_coordinator.core.credentials import OPEN
from flotta_proto.flotta import access_pb2 as pb
from flotta_proto.kvdb.coordinator_pb2 import ClusterState

from tests.harness.cluster.planner_world import World
from tests.unit.admin.saved_manifests import manifest, saved

HOUR_MS = 3_600_000
FIRST, SECOND, NEWEST, OTHER = (letter * 64 for letter in "fa5e")


class Cluster(World):
    def __init__(self, *tables: str) -> None:
        super().__init__()
        self.join("n1")
        for name in tables:
            self.do(CreateTable(name, 1, 1, ""))

    def scope(self, name: str) -> str:
        table = self.state.table_named(name)
        return name if table is None else table.table_id

    def grant(self, name: str, table: str, right: int, rate: int = 0) -> None:
        self.do(SetGrant(name, self.scope(table), right, rate, 0, 0, ""))

    def map(self) -> ClusterState:
        return wire.cluster_state(self.state, wire.MapScope.ALL)

    def access(self) -> pb.AccessState:
        known = self.state.credentials.values()
        return pb.AccessState(credentials=[access_service._credential(each, self.now_ms) for each in known])

    def backup(self) -> Manifest:
        tables = [saved(table.name, table.table_id) for table in self.state.tables.values()]
        made = manifest(*tables).model_copy(update={"credentials": credentials_of(self.access(), self.now_ms)})
        return decode(encode(made))

    def plan(self, backup: Manifest, wanted: Sequence[Target] = ()) -> tuple[list[Change], str]:
        dropped = {entry.subject for entry in self.state.access_log if entry.kind == "credential-dropped"}
        return plan(backup, wanted, self.map(), self.access(), dropped, self.now_ms)

    def send(self, changes: Sequence[Change]) -> None:
        for method, request in changes:
            if method == "Create":
                self.do(CreateCredential(request.name, request.digest, ""))
            elif method == "Bind":
                self.do(BindCertificate(request.name, request.identity, ""))
            elif method == "Rotate":
                self.do(RotateCredential(request.name, request.digest, request.keep_ms, ""))
            else:
                grant, scope = request.grant, access_service._scope(request.grant, self.state)
                self.do(SetGrant(request.name, scope, grant.right, grant.rate, grant.bytes, grant.keys, ""))

    def by_name(self) -> dict[str, Any]:
        """The credentials, with the names of tables instead of their ids."""
        names = {table.table_id: table.name for table in self.state.tables.values()}
        return {
            name: (
                credential["tokens"],
                {names.get(scope, scope): each for scope, each in credential["grants"].items()},
                credential.get("certificates"),
            )
            for name, credential in credentials_of(self.access(), self.now_ms).items()
        }

    def right(self, name: str, table: str) -> int:
        credential = self.state.credentials.get(name, OPEN if name == ANONYMOUS else None)
        return credential.permission_on(self.scope(table)) if credential is not None else Right.NONE


@pytest.fixture(scope="module")
def lost() -> Cluster:
    cluster = Cluster("orders", "secrets")
    cluster.do(CreateCredential("app", FIRST, ""))
    cluster.do(RotateCredential("app", SECOND, HOUR_MS, ""))
    cluster.do(RotateCredential("app", NEWEST, 2 * HOUR_MS, ""))
    cluster.do(BindCertificate("app", "CN=app", ""))
    cluster.grant("app", ALL_TABLES, Right.WRITE, rate=100)
    cluster.grant("app", "secrets", Right.NONE)
    cluster.do(CreateCredential("has_rights", "", ""))  # for signed tokens; its name is also a key of the manifest
    cluster.grant("has_rights", CLUSTER, Right.ADMIN)
    cluster.grant("has_rights", "secrets", Right.READ)
    cluster.grant(ANONYMOUS, ALL_TABLES, Right.NONE)
    cluster.grant(ANONYMOUS, CLUSTER, Right.WRITE)
    cluster.grant(ANONYMOUS, "orders", Right.READ)
    return cluster


def new_cluster() -> Cluster:
    """Its tables have each other's ids."""
    return Cluster("secrets", "orders")


def test_interrupted_restore_grants_nothing_extra_and_can_be_completed(lost: Cluster) -> None:
    backup = lost.backup()
    changes, outcome = new_cluster().plan(backup)
    assert outcome == "3 credentials restored"
    for sent in range(len(changes) + 1):
        new = new_cluster()
        new.send(changes[:sent])
        assert new.right("app", "secrets") == Right.NONE
        if new.right("app", "orders"):
            assert new.by_name()["app"][0] == lost.by_name()["app"][0], "no old token is permanent by then"
        new.send(new.plan(backup)[0])
        assert new.by_name() == lost.by_name()
        assert new.plan(backup) == ([], outcome)


@pytest.mark.parametrize("sent", [0, 1])
@pytest.mark.parametrize(("hours", "valid"), [(1, {SECOND, NEWEST}), (2, {NEWEST})])
def test_tokens_keep_their_original_expiry(lost: Cluster, sent: int, hours: int, valid: set[str]) -> None:
    new = new_cluster()
    new.send([change for change in new.plan(lost.backup())[0] if change[1].name == "app"][:sent])
    new.now_ms += hours * HOUR_MS
    new.send(new.plan(lost.backup())[0])
    assert new.by_name()["app"][0] == {digest: lost.by_name()["app"][0][digest] for digest in valid}


def test_changes_in_the_new_cluster_are_not_undone(lost: Cluster) -> None:
    new = new_cluster()
    new.send(new.plan(lost.backup())[0])
    new.grant("app", ALL_TABLES, Right.NONE)
    new.grant(ANONYMOUS, "orders", Right.NONE)
    assert new.plan(lost.backup())[0] == []
    new.do(RotateCredential("app", OTHER, HOUR_MS, ""))
    new.do(DropCredential("has_rights", ""))
    assert new.plan(lost.backup()) == (
        [],
        "1 credential restored, but not app, has_rights: dropped here, or with other tokens",
    )


@pytest.mark.parametrize("digest", [OTHER, ""], ids=["token", "signed"])
def test_a_namesake_gets_nothing_and_closed_tables_stay_closed(lost: Cluster, digest: str) -> None:
    new = new_cluster()
    new.do(CreateCredential("app", digest, ""))
    new.grant(ANONYMOUS, ALL_TABLES, Right.NONE)
    before = new.by_name()["app"]
    new.send(new.plan(lost.backup())[0])
    assert (new.by_name()["app"], new.right(ANONYMOUS, "orders")) == (before, Right.NONE)


def test_grants_follow_a_renamed_table_and_skip_a_missing_one(lost: Cluster) -> None:
    backup, new = lost.backup(), Cluster("copy")
    new.send(new.plan(backup, [Target(backup.tables[1], "copy", 1, 1)])[0])
    assert (new.right("app", "copy"), new.right("has_rights", "copy")) == (Right.NONE, Right.READ)
    assert new.by_name()[ANONYMOUS][1].keys() == {ALL_TABLES, CLUSTER}


def test_credentials_are_refused_where_they_could_do_harm(lost: Cluster) -> None:
    backup, state = lost.backup(), new_cluster().map()
    later = {"app": {"tokens": {}, "grants": {ALL_TABLES: {"right": "read", "prefix": "a"}}}}
    for changed, words in (
        ({"credentials": None}, "the backup has none"),
        ({"cluster_id": state.cluster_id}, "is from this cluster"),
        ({"tables": backup.tables[:1]}, "would apply to secrets too"),
        ({"credentials": later}, "cannot read their grants"),
    ):
        with pytest.raises(PreconditionFailed, match=f"^credentials: .*{words}"):
            saved_ids(backup.model_copy(update=changed), (), state)


def test_outcome_reports_missing_credentials_if_they_were_not_requested(lost: Cluster) -> None:
    backup, new = lost.backup(), new_cluster()
    assert missing_credentials(backup, new.map(), new.access()) == (
        "; clients without a token may create tables again; this cluster lacks the credentials app, has_rights; app "
        "had a grant on all tables: in a new cluster, `--credentials-only` restores them"
    )
    assert missing_credentials(backup, ClusterState(cluster_id=backup.cluster_id), new.access()) == ""
    new.send(new.plan(backup)[0])
    assert missing_credentials(backup, new.map(), new.access()) == ""


def test_manifest_looks_unchanged_to_earlier_releases(lost: Cluster) -> None:
    """They parse it with a plain `json.loads`."""
    backup = lost.backup()
    assert backup.has_rights and backup.credentials == credentials_of(lost.access(), lost.now_ms)
    assert json.loads(encode(backup)) == json.loads(encode(backup.model_copy(update={"credentials": None})))
    assert decode(encode(backup.model_copy(update={"credentials": {}}))).credentials == {}


def test_a_corrupt_digest_is_noticed(lost: Cluster) -> None:
    with pytest.raises(ValueError, match="does not match its checksum"):
        decode(encode(lost.backup()).replace(NEWEST.encode(), OTHER.encode()))


def test_credential_of_flotta_server_is_not_reported_as_skipped(lost: Cluster) -> None:
    new = new_cluster()
    expected = new.plan(lost.backup())
    lost.do(CreateCredential("flotta-server", "a" * 64, ""))
    new.do(CreateCredential("flotta-server", "b" * 64, ""))
    assert new.plan(lost.backup()) == expected
