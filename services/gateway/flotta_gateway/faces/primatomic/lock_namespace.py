"""The namespace of `client.lock`: creates it on first use, and names the grant that a caller lacks.

It has no owner, so the permissions on all tables apply until an operator grants others. A grant needs a table that
exists. Therefore any valid credential causes the creation, even one that is then refused. The caller chooses nothing
about this one table, and gains no permission by it.
"""

from __future__ import annotations

import asyncio
import shlex
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, Final

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import NotFound, PermissionDenied, PreconditionFailed, Unavailable
from flotta_cluster.permissions import ANONYMOUS, Right
from flotta_cluster.tables.namespaces import LOCK_NAMESPACE, table_of_namespace
from flotta_proto.flotta.tables_pb2 import CreateForLocksRequest
from flotta_proto.flotta.tables_pb2_grpc import NamespacesStub
from flotta_runtime.security.credentials import PRESENTED, authorization_of

from flotta_gateway.face_context import FaceContext

TABLE: Final = table_of_namespace(LOCK_NAMESPACE)
POLL_S: Final = 0.01


def authenticate(gateway: FaceContext, context: Any) -> None:
    """Refuses unknown callers. A credential without any permission passes."""
    PRESENTED.set(authorization_of(context.invocation_metadata()))
    caller = gateway.permissions.caller()
    if caller.name == ANONYMOUS or caller.services is not None:
        caller.require_any()


@asynccontextmanager
async def lock_namespace(gateway: FaceContext, context: Any) -> AsyncIterator[None]:
    """The context of an acquisition, after `authenticate`: the namespace exists, and the caller may write to it."""
    caller = gateway.permissions.caller()
    table_id = _table_id(gateway) or await _create(gateway, gateway.deadline_ms(context))
    if not gateway.permissions.may(Right.WRITE, table_id):
        grant = f"flotta credential grant {shlex.quote(caller.name)} write --table {TABLE}"
        raise PermissionDenied(f"credential {caller.name} may not use locks; an operator allows it with `{grant}`")
    try:
        yield
    except NotFound as error:
        if _table_id(gateway) != table_id:
            raise Unavailable(f"{TABLE} was dropped") from error  # a retry creates it again
        raise


async def _create(gateway: FaceContext, deadline_ms: float) -> str:
    """Returns the id of the table, once this gateway's map has it."""
    if gateway.settings.mirror_source and gateway.settings.mirrors_table(TABLE):
        raise PreconditionFailed(
            f"this cluster mirrors {TABLE}: take locks through a gateway of its source",
            ErrorInfo(ErrorReason.IS_MIRROR),
        )
    await gateway.coordinators.call(NamespacesStub, "CreateForLocks", CreateForLocksRequest(), deadline_ms)
    while not (table_id := _table_id(gateway)):
        if gateway.clock.monotonic_ms() >= deadline_ms:
            raise Unavailable(
                f"{TABLE} is created, but this gateway's shard map does not have it yet",
                ErrorInfo(ErrorReason.NOT_READY),
            )
        await asyncio.sleep(POLL_S)
    return table_id


def _table_id(gateway: FaceContext) -> str:
    table = gateway.routing.maps.current.table(TABLE)
    return "" if table is None else table.table_id
