"""Creating, changing, dropping and listing tables through a gateway.

Invariant: a create or drop that is sent twice is carried out once. A create carries a token by which the cluster
recognises it while the table exists. A drop names the id of the table, so it never drops a newer table with the same
name. A change of options that is sent again may undo a change that another client made meanwhile.
"""

from __future__ import annotations

import contextlib
import secrets
from collections.abc import Sequence
from typing import Any

from flotta_cluster.hashing import has_tags
from flotta_cluster.requests.request_limits import VALUE_BYTES_MAX
from flotta_cluster.table_options import create_call, is_read_only, set_options_call
from flotta_proto.flotta import tables_pb2 as pb
from google.protobuf.message import Message

from flotta._async.calls import AsyncCalls
from flotta._core import arguments
from flotta._core.attempts import Attempts
from flotta._core.retries import nothing_written
from flotta.errors import AlreadyExistsError, NoTableError
from flotta.models import Duration, TableInfo
from flotta.transport.methods import service

_TABLES = service(pb, "Tables", "tables")
_TABLES["CreateWithTags"] = _TABLES["CreateWithTags"]._replace(feature="tables with tags")
_TABLES["SetOptions"] = _TABLES["SetOptions"]._replace(feature="table options")
_TABLES["CreateGrowing"] = _TABLES["CreateGrowing"]._replace(feature="the table option grow")
_TABLES["SetGrow"] = _TABLES["SetGrow"]._replace(feature="the table option grow")
_TABLES["CreateInZone"] = _TABLES["CreateInZone"]._replace(feature="the table option leader_zone")
_TABLES["SetLeaderZone"] = _TABLES["SetLeaderZone"]._replace(feature="the table option leader_zone")


async def create(
    calls: AsyncCalls,
    name: str,
    shards: int,
    replicas: int | None,
    tags: bool,
    timeout_ms: Duration | None,
    grow: bool = False,
    leader_zone: str | None = None,
) -> pb.CreateTableResponse:
    """Return once every shard has a leader. With `replicas` None the coordinators' setting decides."""
    request = pb.CreateTableRequest(
        name=arguments.table(name),
        num_shards=arguments.positive("shards", shards),
        replication_factor=0 if replicas is None else arguments.positive("replicas", replicas),
        token=secrets.token_hex(16),
    )
    zone = arguments.text("leader_zone", leader_zone)
    call = create_call(request, tags=arguments.flag("tags", tags), grow=arguments.flag("grow", grow), leader_zone=zone)
    response: pb.CreateTableResponse = await _ask(calls, *call, calls.attempts(timeout_ms))
    return response


async def drop(calls: AsyncCalls, name: str, timeout_ms: Duration | None) -> None:
    """Return once nothing can be written to the table any more."""
    attempts = calls.attempts(timeout_ms)
    table = await _found(calls, pb.ListTablesRequest(name=arguments.table(name)), attempts)
    with contextlib.suppress(NoTableError):  # the table was there, so an attempt without an answer has dropped it
        await _ask(calls, "Drop", pb.DropTableRequest(name=name, table_id=table.table_id), attempts)


async def ensure(
    calls: AsyncCalls,
    name: str,
    shards: int,
    replicas: int | None,
    tags: bool,
    timeout_ms: Duration | None,
    grow: bool,
    leader_zone: str | None,
) -> TableInfo:
    """The table, created if it is missing. It is looked up first, because creating needs another permission."""
    attempts, request = calls.attempts(timeout_ms), pb.ListTablesRequest(name=arguments.table(name))
    try:
        table = await _found(calls, request, attempts)
    except NoTableError:
        try:
            table = (
                await create(calls, name, shards, replicas, tags, attempts.left_s() * 1000, grow, leader_zone)
            ).table
        except AlreadyExistsError:  # another process was faster
            table = await _found(calls, request, attempts)
    if tags and not has_tags(table.table_id):
        raise AlreadyExistsError(f"table {name} exists, and has no tags")
    return info_of(table)


async def set_options(
    calls: AsyncCalls,
    name: str,
    read_only: bool | None,
    value_bytes_max: int | None,
    timeout_ms: Duration | None,
    grow: bool | None = None,
    leader_zone: str | None = None,
) -> pb.SetTableOptionsResponse:
    """Return once the table's live nodes enforce the options. None leaves an option as it is."""
    if value_bytes_max is not None:
        value_bytes_max = arguments.count(
            "value_bytes_max", value_bytes_max, VALUE_BYTES_MAX, "for the cluster's limit"
        )
    request = pb.SetTableOptionsRequest(
        name=arguments.table(name), read_only=read_only, value_bytes_max=value_bytes_max
    )
    zone = None if leader_zone is None else arguments.text("leader_zone", leader_zone)
    call = set_options_call(request, None if grow is None else arguments.flag("grow", grow), zone)
    response: pb.SetTableOptionsResponse = await _ask(calls, *call, calls.attempts(timeout_ms))
    return response


async def described(calls: AsyncCalls, name: str, timeout_ms: Duration | None) -> pb.Table:
    request = pb.ListTablesRequest(name=arguments.table(name), with_shards=True)
    return await _found(calls, request, calls.attempts(timeout_ms))


async def listed(calls: AsyncCalls, timeout_ms: Duration | None) -> Sequence[pb.Table]:
    """The tables that the client may read, ordered by name."""
    return await _list(calls, pb.ListTablesRequest(), calls.attempts(timeout_ms))


async def _found(calls: AsyncCalls, request: pb.ListTablesRequest, attempts: Attempts) -> pb.Table:
    """The table that a request names. An empty name would list all tables."""
    if not (tables := await _list(calls, request, attempts)) or not request.name:
        raise NoTableError(f"there is no table {request.name!r}")
    return tables[0]


async def _list(calls: AsyncCalls, request: pb.ListTablesRequest, attempts: Attempts) -> Sequence[pb.Table]:
    with nothing_written("the tables cannot be listed"):
        return list((await _ask(calls, "List", request, attempts)).tables)


async def _ask(calls: AsyncCalls, method: str, request: Message, attempts: Attempts) -> Any:
    """The gateway's answer. While the cluster is overloaded the request is sent again."""
    changes = method != "List"
    return await calls.cluster.exchange(_TABLES[method], request, attempts, changes=changes, outlasts_overload=True)


def info_of(table: pb.Table) -> TableInfo:
    options = table.options
    return TableInfo(
        table.name,
        table.table_id,
        table.num_shards,
        table.replication_factor,
        is_read_only(options),
        options.value_bytes_max,
        has_tags(table.table_id),
        table.replicas,
        options.HasField("mirror"),
        options.grow,
        options.leader_zone,
    )
