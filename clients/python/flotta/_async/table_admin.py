"""Creating, changing, dropping and listing tables through a gateway.

Invariant: a create or drop that is sent twice is carried out once. A create carries a token by which the cluster
recognises it while the table exists. A drop names the id of the table, so it never drops a newer table with the same
name. A retried change of options may undo a change that another client made meanwhile.
"""

from __future__ import annotations

import contextlib
import secrets
from collections.abc import Sequence
from typing import Any

from flotta_cluster.hashing import has_tags
from flotta_cluster.tables.table_options import (
    OPTIONS,
    OptionValues,
    configured_options,
    encode_options,
    without_defaults,
)
from flotta_proto.flotta import tables_pb2 as pb
from flotta_proto.kvdb.coordinator_pb2 import TableOptions
from google.protobuf.message import Message

from flotta._async.calls import AsyncCalls
from flotta._core import arguments
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.retries import METADATA_CHANGE, METADATA_READ, nothing_written
from flotta.errors import AlreadyExistsError, NoTableError
from flotta.models import Duration, TableInfo
from flotta.transport.methods import service

_TABLES = service(pb, "Tables", "tables")


async def create(
    calls: AsyncCalls,
    name: str,
    shards: int,
    replicas: int | None,
    tags: bool,
    timeout_ms: Duration | None,
    **options: object,
) -> pb.CreateTableResponse:
    """Return once every shard has a leader. With `replicas` None the coordinators' setting decides."""
    table = pb.CreateTableRequest(
        name=arguments.table_name(name),
        num_shards=arguments.positive("shards", shards),
        replication_factor=0 if replicas is None else arguments.positive("replicas", replicas),
        token=secrets.token_hex(16),
    )
    encoded = encode_options(without_defaults(_checked(options)))
    request = pb.CreateWithOptionsRequest(table=table, tags=arguments.flag("tags", tags), options=encoded)
    response: pb.CreateTableResponse = await _ask(calls, "CreateWithOptions", request, calls.attempts(timeout_ms))
    return response


async def drop(calls: AsyncCalls, name: str, timeout_ms: Duration | None) -> None:
    """Return once nothing can be written to the table any more."""
    attempts = calls.attempts(timeout_ms)
    table = await _found(calls, pb.ListTablesRequest(name=arguments.table_name(name)), attempts)
    with contextlib.suppress(NoTableError):  # the table was there, so an attempt without an answer has dropped it
        await _ask(calls, "Drop", pb.DropTableRequest(name=name, table_id=table.table_id), attempts)


async def ensure(
    calls: AsyncCalls,
    name: str,
    shards: int,
    replicas: int | None,
    tags: bool,
    timeout_ms: Duration | None,
    **options: object,
) -> TableInfo:
    """The table, created if it is missing. It is looked up first, because creating needs another permission."""
    attempts = calls.attempts(timeout_ms)
    request = pb.ListTablesRequest(name=arguments.table_name(name))
    try:
        table = await _found(calls, request, attempts)
    except NoTableError:
        try:
            table = (await create(calls, name, shards, replicas, tags, attempts.left_s() * 1000, **options)).table
        except AlreadyExistsError:  # another process was faster
            table = await _found(calls, request, attempts)
    if tags and not has_tags(table.table_id):
        raise AlreadyExistsError(f"table {name} exists, and has no tags")
    return info_of(table)


async def set_options(
    calls: AsyncCalls, name: str, timeout_ms: Duration | None, **options: object
) -> pb.SetTableOptionsResponse:
    """Return once the table's live nodes enforce the options. None leaves an option as it is."""
    request = pb.AlterTableRequest(name=arguments.table_name(name), options=encode_options(_checked(options)))
    response: pb.SetTableOptionsResponse = await _ask(calls, "Alter", request, calls.attempts(timeout_ms))
    return response


async def described(calls: AsyncCalls, name: str, timeout_ms: Duration | None) -> pb.Table:
    request = pb.ListTablesRequest(name=arguments.table_name(name), with_shards=True)
    return await _found(calls, request, calls.attempts(timeout_ms))


async def options_of(calls: AsyncCalls, name: str, attempts: Attempts) -> TableOptions:
    """A table's options, as a step of a call that has these attempts."""
    return (await _found(calls, pb.ListTablesRequest(name=name), attempts)).options


async def listed(calls: AsyncCalls, timeout_ms: Duration | None) -> Sequence[pb.Table]:
    """The tables that the client may read, ordered by name."""
    return await _list(calls, pb.ListTablesRequest(), calls.attempts(timeout_ms))


async def listing(calls: AsyncCalls, timeout_ms: Duration | None) -> pb.ListTablesResponse:
    """The whole reply to `listed`, which also says whether it omits tables."""
    with nothing_written("the tables cannot be listed"):
        response: pb.ListTablesResponse = await _ask(calls, "List", pb.ListTablesRequest(), calls.attempts(timeout_ms))
    return response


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
    return await calls.cluster.exchange(
        _TABLES[method], request, attempts, retry=METADATA_CHANGE if changes else METADATA_READ
    )


def _checked(options: OptionValues) -> OptionValues:
    """The options that are not None."""
    return {name: _checked_value(name, value) for name, value in options.items() if value is not None}


def _checked_value(name: str, value: Any) -> object:
    if name == "default_ttl_ms":
        return arguments.default_ttl_ms(value)
    option = OPTIONS[name]
    if option.kind is int:
        return arguments.count(name, value, option.maximum, "for the cluster's limit")
    return arguments.flag(name, value) if option.kind is bool else arguments.text(name, value)


def info_of(table: pb.Table) -> TableInfo:
    return TableInfo(
        table.name,
        table.table_id,
        table.num_shards,
        table.replication_factor,
        tags=has_tags(table.table_id),
        replicas_now=table.replicas,
        mirror=table.options.HasField("mirror"),
        **configured_options(table.options),
    )
