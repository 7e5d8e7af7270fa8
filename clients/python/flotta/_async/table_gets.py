"""`get_all`: gets of several tables in one request.

The tables are read one after the other where that request cannot serve: with more gets than a batch takes, or
values that did not fit into the response.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple, TypeVar

from flotta_cluster.error_info import ErrorReason
from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX
from flotta_proto.flotta import kv_tables_pb2
from flotta_proto.kvdb.gateway_pb2 import GetResponse, Status

from flotta._async.calls import BATCH_ITEMS, AsyncCalls
from flotta._async.handles import AsyncTableHandle, calls_of_view
from flotta._async.sessions import AsyncSession
from flotta._core import arguments
from flotta._core.messages import entry_of, get_request
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.get_batches import serialised_table_gets
from flotta._core.values import Values
from flotta.errors import FlottaError, InternalError, InvalidArgumentError
from flotta.models import Consistency, Duration, Entry, TableInfo
from flotta.transport.methods import service

# The types of the values in the overloads of `get_all`.
T1 = TypeVar("T1")
T2 = TypeVar("T2")
T3 = TypeVar("T3")
T4 = TypeVar("T4")
T5 = TypeVar("T5")
T6 = TypeVar("T6")
_GET_ALL = service(kv_tables_pb2, "Kv", "get_all")["GetAll"]


class TableGet(NamedTuple):
    """A get of one key in one table, for `get_all`."""

    calls: AsyncCalls  # of its table
    key: bytes

    @property
    def table(self) -> str:
        return self.calls.table or DEFAULT_TABLE


def checked_gets(calls: AsyncCalls, given: Sequence[object]) -> list[TableGet]:
    """The gets of a program, each a table of the same client and a key."""
    gets = []
    for place, pair in enumerate(given):
        argument = f"gets[{place}]"
        if not isinstance(pair, tuple) or len(pair) != 2:
            hint = "; pass a list of them as get_all(*gets)" if isinstance(pair, list) and len(given) == 1 else ""
            raise InvalidArgumentError(
                f"{argument} must be a tuple of a table and a key, as in get_all((users, id)){hint}"
            )
        table, key = pair
        table_calls = _calls_of(calls, argument, table)
        name = key if type(key) is bytes else arguments.data(f"the key of {argument}", key)
        if not 0 < len(name) <= KEY_BYTES_MAX:
            raise InvalidArgumentError(
                f"the key of {argument} is {len(name)} bytes long; it must have 1 to {KEY_BYTES_MAX}",
                reason=ErrorReason.TOO_LONG,
            )
        gets.append(TableGet(table_calls, name))
    return gets


def _calls_of(calls: AsyncCalls, argument: str, table: object) -> AsyncCalls:
    if isinstance(table, AsyncSession):
        raise InvalidArgumentError(f"{argument} has a session; it must have a table")
    if isinstance(table, AsyncTableHandle):
        if table._calls.connections is not calls.connections:
            raise InvalidArgumentError(f"the table of {argument} must be of this client")
        return table._calls
    if not isinstance(table, str | TableInfo):
        raise InvalidArgumentError(
            f"the table of {argument} is of type {type(table).__name__}; it must be of this client, as from "
            "client.table(name), or a table's name"
        )
    if not table:
        raise InvalidArgumentError(f"the table of {argument} has an empty name")
    return calls_of_view(calls, table, bytes, False)


async def get_all(
    gets: Sequence[TableGet],
    attempts: Attempts,
    consistency: Consistency = Consistency.STRONG,
    max_staleness_ms: Duration | None = None,
) -> list[Entry[Any] | None]:
    """The entry of each get. The first error is raised."""
    template = get_request(b"", consistency, max_staleness_ms).SerializeToString()
    entries: list[Entry[Any] | None] = [None] * len(gets)
    unread: dict[tuple[str, Values | None], list[int]] = {}  # positions, by table and type
    for position, outcome in enumerate(await _read_together(gets, template, attempts)):
        calls = gets[position].calls
        if isinstance(outcome, FlottaError):
            raise outcome
        if outcome is None or outcome.status.code == Status.PAYLOAD_TOO_LARGE:
            unread.setdefault((calls.table, calls.values), []).append(position)
        else:
            entries[position] = entry_of(outcome, calls.values)
    for positions in unread.values():
        calls = gets[positions[0]].calls
        reader = calls.continued(attempts.flow) if attempts.has_begun else calls
        keys = [gets[position].key for position in positions]
        read = await reader.get_many(
            keys, lambda: attempts.left_s() * 1000, consistency, max_staleness_ms=max_staleness_ms
        )
        attempts.has_begun = True
        for position, entry in zip(positions, read, strict=True):
            entries[position] = entry
    return entries


async def _read_together(
    gets: Sequence[TableGet], template: bytes, attempts: Attempts
) -> Sequence[GetResponse | FlottaError | None]:
    """The final response to each get, or the error of its retry. None: it was not sent."""
    if not 0 < len(gets) <= BATCH_ITEMS:
        return [None] * len(gets)
    cluster = gets[0].calls.cluster
    keys = [(get.table, get.key) for get in gets]
    flow = "/".join(sorted({table for table, _ in keys}))  # a table that is down delays only the calls that need it

    async def send(positions: Sequence[int]) -> list[GetResponse]:
        message = serialised_table_gets(template, [keys[position] for position in positions])
        results = (await cluster.exchange(_GET_ALL, message, attempts, table=flow)).results[:]
        if len(results) != len(positions):
            raise InternalError(f"the gateway returned {len(results)} results for {len(positions)} requests")
        return [result.get for result in results]

    return await gets[0].calls.send_all(len(gets), send, lambda _, response: (response, False), attempts)
