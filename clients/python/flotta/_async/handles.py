"""Lets the handle or the description of a table or an index stand for its name."""

from __future__ import annotations

from typing import Any, TypeAlias

from flotta_cluster.hashing import DEFAULT_TABLE

from flotta._async.calls import AsyncCalls
from flotta._async.sessions import AsyncKeyCalls
from flotta._core import arguments
from flotta._core.values import values_of
from flotta.errors import InvalidArgumentError
from flotta.models import IndexInfo, TableInfo

AsyncTableHandle = AsyncKeyCalls  # for the modules that `tables` imports
TableOrName: TypeAlias = str | TableInfo | AsyncTableHandle[Any]


def name_of_table(calls: AsyncCalls, table: TableOrName) -> str:
    """The caller validates the name. Another client's handle is refused, because it may be of another cluster."""
    if isinstance(table, AsyncTableHandle):
        _check_client(calls, table._calls, f"table {table._calls.table}")
        return table._calls.table or DEFAULT_TABLE
    return table.name if isinstance(table, TableInfo) else table


def calls_of_view(calls: AsyncCalls, table: TableOrName, values: Any, by_alias: bool) -> AsyncCalls:
    """For a table in a transaction or a snapshot. A handle brings its type."""
    if not isinstance(table, AsyncTableHandle):
        return calls.of_table(arguments.table_name(name_of_table(calls, table)), values_of(values, by_alias))
    if table._calls.connections is not calls.connections or values is not bytes or by_alias:
        raise InvalidArgumentError(
            f"the handle of table {table._calls.table} must be of this client, without `values` and `by_alias`"
        )
    return table._calls


def name_of_index(calls: AsyncCalls, index: object) -> str:
    """Another table's index is refused, because this table may have a different one of that name."""
    if isinstance(index, str):
        return index
    from flotta._async.indexes.indexes import AsyncIndex  # most programs have none

    if isinstance(index, IndexInfo):
        return index.name
    if not isinstance(index, AsyncIndex):
        raise InvalidArgumentError(f"name is of type {type(index).__name__}; it must be a str, or an index")
    _check_client(calls, index._calls, f"index {index.name}")
    table = index._calls.table or DEFAULT_TABLE
    if table != (calls.table or DEFAULT_TABLE):
        raise InvalidArgumentError(f"index {index.name} belongs to another table; select it with table({table!r})")
    return index.name


def _check_client(calls: AsyncCalls, handle: AsyncCalls, subject: str) -> None:
    if handle.connections is not calls.connections:
        raise InvalidArgumentError(f"the handle of {subject} belongs to another client; pass its `name` instead")
