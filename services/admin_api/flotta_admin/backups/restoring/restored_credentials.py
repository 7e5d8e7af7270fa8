"""Decides which requests bring the credentials of a backup into a new cluster. Pure.

The requests are not atomic. Their order ensures that a credential never has more permissions than it had: first its
tokens and certificates, then its grants on single tables, which may be restrictions, and last the grant on all tables.
Only what is missing is requested, so a second run completes an interrupted one and undoes no change that an operator
made here.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import pairwise
from typing import Any, Final

from flotta_backup.format.manifest import Manifest
from flotta_backup.format.saved_permissions import SCOPES, grants_by_scope, saved_grants
from flotta_backup.restore_plan import Target
from flotta_cluster.cluster_limits import ROTATION_KEEP_MS_MAX
from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import PreconditionFailed
from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.permissions import ALL_TABLES, ANONYMOUS, CLUSTER
from flotta_cluster.server_names import OPERATOR
from flotta_cluster.tables.table_records import tables_of
from flotta_cluster.text_format import count, name_some
from flotta_proto.flotta import access_pb2 as pb
from flotta_proto.kvdb.coordinator_pb2 import ClusterState

INITIAL: Final = {ALL_TABLES: {"right": "admin"}, CLUSTER: {"right": "read"}}  # the grants of `anonymous`

Change = tuple[str, Any]  # a method of the service `Access`, and its request


def saved_ids(manifest: Manifest, wanted: Sequence[Target], state: ClusterState) -> dict[str, str]:
    """The id that each table had in the backup, by its name here. PreconditionFailed if the credentials must not be
    restored into this cluster."""
    ids = {table.name: table.table_id for table in manifest.tables} | {
        target.name: target.saved.table_id for target in wanted
    }
    if manifest.credentials is None:
        raise PreconditionFailed("credentials: the backup has none; it is from an older release, or in Armada's format")
    if manifest.cluster_id == state.cluster_id:
        raise PreconditionFailed("credentials: the backup is from this cluster, so revoked tokens would be valid again")
    if others := [table.name for table in tables_of(state) if table.name not in ids and table.name != DEFAULT_TABLE]:
        text = f"they need a new cluster, since their grants on all tables would apply to {name_some(others)} too"
        raise PreconditionFailed(f"credentials: {text}")
    try:
        for credential in manifest.credentials.values():
            list(saved_grants(credential["grants"]))
    except (ValueError, TypeError) as error:
        raise PreconditionFailed(
            f"credentials: this release cannot read their grants: {error}", ErrorInfo(ErrorReason.UPGRADE_REQUIRED)
        ) from error
    return ids


def plan(
    manifest: Manifest,
    wanted: Sequence[Target],
    state: ClusterState,
    access: pb.AccessState,
    dropped: Collection[str],
    now_ms: int,
) -> tuple[list[Change], str]:
    """The requests, and a sentence about their result. `dropped`: credentials that were dropped in this cluster."""
    saved = dict(manifest.credentials or {})
    ids = saved_ids(manifest, wanted, state)
    existing = {credential.name: credential for credential in access.credentials}
    if OPERATOR in existing:  # each cluster of `flotta server` has its own
        saved.pop(OPERATOR, None)
    tables = [table for table in tables_of(state) if table.name in ids]
    bound = {identity for credential in access.credentials for identity in credential.certificates}
    changes: list[Change] = []
    skipped = []
    for name, credential in saved.items():
        here = existing.get(name, pb.Credential())
        digests = {token.digest for token in here.tokens}
        is_same = digests <= credential["tokens"].keys() and bool(digests) == bool(credential["tokens"])
        if name in dropped or (name in existing and not is_same):
            skipped.append(name)
            continue
        granted = {
            scope for scope, grant in grants_by_scope(here).items() if name != ANONYMOUS or grant != INITIAL.get(scope)
        }
        if name != ANONYMOUS:
            changes += _tokens(name, credential["tokens"], existing.get(name), now_ms)
        if not here.grants:  # otherwise they were bound before, and a missing one was unbound here
            unbound = [identity for identity in credential.get("certificates", ()) if identity not in bound]
            changes += [("Bind", pb.BindRequest(name=name, identity=identity)) for identity in unbound]
        scopes = [(ids[table.name], table.table_id, table.name) for table in tables]
        if name == ANONYMOUS and ALL_TABLES in granted:  # tables that are closed here stay closed
            scopes = []
        for saved_scope, scope, table in (*scopes, (CLUSTER, CLUSTER, ""), (ALL_TABLES, ALL_TABLES, "")):
            if saved_scope in credential["grants"] and scope not in granted:
                values = credential["grants"][saved_scope]
                grant = pb.Grant(
                    scope=SCOPES.get(scope, pb.TABLE), table=table, **values | {"right": values["right"].upper()}
                )
                changes.append(("Grant", pb.GrantRequest(name=name, grant=grant)))
    outcome = f"{count(len(saved) - len(skipped), 'credential')} restored"
    return changes, outcome + (f", but not {name_some(skipped)}: dropped here, or with other tokens" if skipped else "")


def _tokens(name: str, saved: Mapping[str, int], here: pb.Credential | None, now_ms: int) -> Iterator[Change]:
    """Replays the rotations: each one sets the expiry of the token before it."""
    digests = sorted(saved, key=lambda digest: (not saved[digest], saved[digest]))
    if here is None:
        digests = [digest for digest in digests if not 0 < saved[digest] <= now_ms]
        yield "Create", pb.CreateRequest(name=name, digest=digests[0] if digests else "")
    else:
        digests = digests[max((digests.index(token.digest) for token in here.tokens), default=0) :]
    for older, newer in pairwise(digests):
        keep_ms = min(max(0, saved[older] - now_ms), ROTATION_KEEP_MS_MAX)
        yield "Rotate", pb.RotateRequest(name=name, digest=newer, keep_ms=keep_ms)
