"""Permissions and credentials as a backup saves them. Tokens are saved only as digests. Pure.

For a table: `{"anonymous": {"right": "none"}, "app": {"right": "write", "rate": 100}}`. Only grants for this table are
saved, not those for all tables. `anonymous` is the exception: its permission is always saved, even if it comes from a
grant for all tables. A table that is open to everybody, and has no other grant, has no saved permissions.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

from flotta_cluster.cluster_limits import PER_SECOND_MAX
from flotta_cluster.indexes.definitions import definitions_to_back_up
from flotta_cluster.permissions import ALL_TABLES, ANONYMOUS, CLUSTER, Right
from flotta_cluster.tables.table_options import (
    OPTIONS,
    is_read_only,
)
from flotta_cluster.tables.table_records import is_kept
from flotta_proto.flotta import access_pb2 as access
from flotta_proto.flotta import operator_pb2 as pb
from flotta_proto.kvdb.coordinator_pb2 import TableRecord
from google.protobuf.json_format import MessageToDict

from flotta_backup.format.manifest import SavedCredential

SCOPES: Final = {ALL_TABLES: access.ALL_TABLES, CLUSTER: access.CLUSTER}
LIMITS: Final = ("rate", "bytes", "keys")

TablePermissions = Mapping[str, Mapping[str, Any]]


def permissions_of(state: access.AccessState, table_id: str) -> dict[str, dict[str, Any]]:
    """The permissions on a table; empty if it is open to everybody, and has no other grant."""
    anonymous = grant_of_anonymous(state, table_id)
    grants = ((credential.name, grant) for credential in state.credentials for grant in credential.grants)
    by_credential = {name: grant for name, grant in grants if (grant.scope, grant.table) == (access.TABLE, table_id)}
    by_credential[ANONYMOUS] = anonymous
    if len(by_credential) == 1 and anonymous.right == access.ADMIN and not _limits(anonymous):
        return {}
    return {name: _saved(grant) for name, grant in sorted(by_credential.items())}


def credentials_of(state: access.AccessState, now_ms: int) -> dict[str, SavedCredential]:
    """The value of `Manifest.credentials`, which is plain JSON. `now_ms`: the wall time at which `state` was read."""
    return {credential.name: _saved_credential(credential, now_ms) for credential in state.credentials}


def _saved_credential(credential: access.Credential, now_ms: int) -> SavedCredential:
    saved = SavedCredential(
        tokens={token.digest: now_ms + token.left_ms if token.left_ms else 0 for token in credential.tokens},
        grants=grants_by_scope(credential),
    )
    if credential.certificates:
        saved["certificates"] = list(credential.certificates)
    return saved


def grants_by_scope(credential: access.Credential) -> dict[str, dict[str, Any]]:
    """Implicit permissions are left out, because restoring them would grant them."""
    scopes = {number: scope for scope, number in SCOPES.items()}
    return {scopes.get(grant.scope, grant.table): _saved(grant) for grant in credential.grants if not grant.implicit}


def grant_of_anonymous(state: access.AccessState, table_id: str) -> access.Grant:
    """The grant that applies to clients without a token."""
    known = next((credential for credential in state.credentials if credential.name == ANONYMOUS), None)
    if known is None:  # the default, until an operator changes it
        return access.Grant(scope=access.ALL_TABLES, right=access.ADMIN)
    own = [grant for grant in known.grants if (grant.scope, grant.table) == (access.TABLE, table_id)]
    of_all = [grant for grant in known.grants if grant.scope == access.ALL_TABLES]
    return next(iter((*own, *of_all)), access.Grant())


def saved_grants(permissions: TablePermissions) -> Iterable[pb.SavedGrant]:
    """The grants for the coordinators. A generator, so corrupt permissions raise their ValueError or TypeError only
    while it is read."""
    for name, permission in permissions.items():
        if not isinstance(permission, Mapping):
            raise ValueError(f"the saved permission of {name!r:.100} is corrupt")
        right = (
            {known.name.lower(): known for known in Right}.get(permission["right"]) if "right" in permission else None
        )
        limits = {limit: value for limit, value in permission.items() if limit != "right"}
        fits = all(
            limit in LIMITS and type(value) is int and 0 < value <= PER_SECOND_MAX for limit, value in limits.items()
        )
        if right is None or not fits:
            raise ValueError(f"the saved permission of {name!r:.100} is corrupt")
        yield pb.SavedGrant(credential=name, right=right, **limits)


def _saved(grant: access.Grant) -> dict[str, Any]:
    return {"right": Right(grant.right).name.lower()} | _limits(grant)


def _limits(grant: access.Grant) -> dict[str, int]:
    return {limit: value for limit in LIMITS if (value := getattr(grant, limit))}


def options_of(table: TableRecord, state: access.AccessState) -> dict[str, Any]:
    """The options of a table for its backup: those in `OPTIONS`, its indexes, and its permissions unless everybody may
    do everything without limits. A mirror or a kept table is saved as an ordinary one."""
    ruled = {field.name: value for field, value in table.options.ListFields() if field.name in OPTIONS}
    if is_kept(table) or not is_read_only(table.options):
        ruled.pop("read_only", None)
    if indexes := definitions_to_back_up(table.options):
        ruled["indexes"] = [MessageToDict(index, preserving_proto_field_name=True) for index in indexes]
    permissions = permissions_of(state, table.table_id)
    return {**ruled, **({"rights": permissions} if permissions else {})}
