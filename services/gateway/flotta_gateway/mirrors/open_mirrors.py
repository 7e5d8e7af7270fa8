"""Finds mirrors on which clients without a token may do more than on their sources. Pure.

The coordinators limit a mirror when it is created, and when its source is closed later. They leave two cases to the
operator, because programs may depend on them: a mirror that an earlier release created, and a permission that was
granted here on purpose.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from flotta_cluster.errors import PermissionDenied, Unauthenticated
from flotta_cluster.permissions import ANONYMOUS, Right
from flotta_cluster.text_format import name_some
from flotta_proto.flotta.mirror_pb2 import SourceTable

from flotta_gateway.mirrors.replication.table_plan import LocalMirror, SourceTables


def closed_unless_known(source: SourceTable) -> SourceTable:
    """The source of a new mirror. If it does not report its permissions, it counts as closed."""
    assumed = SourceTable(anonymous=Right.NONE)
    assumed.MergeFrom(source)
    return assumed


def locks_out_anonymous(refusal: Exception | None, *, has_token: bool) -> bool:
    """Whether a refused `Describe` proves that clients without a token may do nothing at the source. Every valid token
    has their permissions, too. An invalid one proves nothing."""
    return isinstance(refusal, PermissionDenied if has_token else Unauthenticated)


def source_permission(mirror: LocalMirror, there: SourceTables | None) -> Right | None:
    """The permission of clients without a token at the mirror's source, or at the table that is about to replace it.
    None if the source does not report it."""
    if there is None or there.cluster_id != mirror.of.cluster_id:
        return None
    if mirror.of.table_id in there.closed:
        return Right.NONE
    source = there.source_of(mirror) or there.by_name.get(mirror.name)
    if source is None or not source.HasField("anonymous"):
        return None
    return Right(min(source.anonymous, Right.ADMIN))


def new_limit(mirror: LocalMirror, permission: Right | None) -> Right | None:
    """The source's permission, if the mirror follows it and the coordinators have recorded another one."""
    return permission if mirror.of.HasField("anonymous") and permission != mirror.of.anonymous else None


def open_mirrors_problem(
    mirrors: Iterable[LocalMirror], at_source: Callable[[LocalMirror], Right | None], local: Callable[[str], int]
) -> str:
    """The problem for `flotta status`; empty if there is none. The functions return the permission of clients without a
    token: at the mirror's source, and in this cluster by table id."""
    limits = {
        mirror.name: permission
        for mirror in mirrors
        if not mirror.is_hidden
        and (permission := at_source(mirror)) is not None
        and local(mirror.table.table_id) > permission
    }
    if not limits:
        return ""
    names = sorted(limits)
    limit = limits[names[0]]
    change = f"grant {ANONYMOUS} {limit.name.lower()}" if limit else f"revoke {ANONYMOUS}"
    command = f"`flotta credential {change} --table {names[0]}`"
    if len(names) == 1:
        return f"mirror {names[0]} is more open than its source to clients without a token: close it with {command}"
    return (
        f"mirrors {name_some(names)} are more open than their sources to clients without a token: close the first with "
        f"{command}, then check again"
    )
