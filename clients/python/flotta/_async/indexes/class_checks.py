"""Compares the class of a typed table with the table's indexes before it writes.

The result belongs to the client, because programs make a new handle for each request. One write at a time refreshes it
(single-flight). Threads share it without a lock: a race only repeats a lookup.

Invariant: the first writes wait for the comparison, and fail if the cluster does. No later write fails because a lookup
does.
"""

from __future__ import annotations

import logging
import time
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final
from weakref import WeakKeyDictionary

from flotta._async.primitives import Event, current_owner
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.retries import CLUSTER_FAILURES
from flotta.errors import FlottaError, InvalidArgumentError, NoTableError, PermissionDeniedError, UnavailableError
from flotta.models import Duration

if TYPE_CHECKING:
    from flotta._async.calls import AsyncCalls
    from flotta._core.typed.json_codec import JsonCodec

INTERVAL_S: Final = 5
LOOKUP_S: Final = 1
_CHECKS_MAX: Final = 10_000  # of one client
_LOG = logging.getLogger("flotta")


@dataclass
class _ClassCheck:
    """The last comparison of a typed table's class with the table's indexes."""

    due_s: float = 0  # until then, writes proceed
    mismatches: list[str] | None = None  # None before the first comparison
    lookups: dict[object, Event] = field(default_factory=dict)  # those in flight, by event loop or process


_CLIENTS: Final[WeakKeyDictionary[object, dict[tuple[str, JsonCodec], _ClassCheck]]] = WeakKeyDictionary()


def is_check_due(calls: AsyncCalls) -> bool:
    """Whether a write must call `check_class` first. Each put asks, so this is no coroutine."""
    values = calls.values
    if values is None or values.json is None:
        return False
    if values.class_check is not None and time.monotonic() < values.class_check.due_s:
        return False
    if not values.json.names.stored:
        return False
    check = _check_of(calls, values.json)
    values.class_check = check
    return time.monotonic() >= check.due_s


def expire_checks(calls: AsyncCalls) -> None:
    """For a client that has changed the table's indexes."""
    checks = _CLIENTS.get(calls.connections, {})
    for table, codec in list(checks):
        if table == calls.table and (check := checks.pop((table, codec), None)):
            check.due_s = 0  # handles still refer to it


async def check_class(calls: AsyncCalls, timeout_ms: Duration | None) -> Duration | None:
    """Returns what is left of the timeout. Raises InvalidArgumentError if an index would miss the class's rows."""
    values = calls.values
    if values is None or values.json is None or not is_check_due(calls):
        return timeout_ms
    attempts = calls.attempts(timeout_ms)
    check = _check_of(calls, values.json)
    owner = current_owner()
    while owner in check.lookups and check.mismatches is None:
        lookup = check.lookups.get(owner)
        if lookup is not None and not await lookup.wait(attempts.left_s()):
            raise UnavailableError(f"nothing was done: the indexes of {calls.table} were not listed in time")
    is_refreshing = check.mismatches is None or (owner not in check.lookups and is_check_due(calls))
    if is_refreshing:
        ended = check.lookups[owner] = Event()
        try:
            await _refresh(calls, check, values.json, values.name, attempts)
        finally:
            check.lookups.pop(owner, None)
            ended.set()
    if check.mismatches:
        raise InvalidArgumentError(f"nothing was written to table {calls.table}: {check.mismatches[0]}")
    if is_refreshing and check.mismatches is not None:
        check.due_s = time.monotonic() + INTERVAL_S
    return attempts.left_s() * 1000


def _check_of(calls: AsyncCalls, codec: JsonCodec) -> _ClassCheck:
    checks = _CLIENTS.setdefault(calls.connections, {})
    if len(checks) >= _CHECKS_MAX:
        checks.clear()
    return checks.get((calls.table, codec)) or checks.setdefault((calls.table, codec), _ClassCheck())


async def _refresh(
    calls: AsyncCalls, check: _ClassCheck, codec: JsonCodec, class_name: str, attempts: Attempts
) -> None:
    from flotta._async.indexes.index_calls import list_definitions  # programs without typed tables need neither
    from flotta._core.indexes.client_indexes import indexes_of
    from flotta._core.indexes.written_fields import find_mismatches

    timeout_s = attempts.left_s() if check.mismatches is None else min(LOOKUP_S, attempts.left_s() / 4)
    try:
        indexes = await list_definitions(calls, Attempts(timeout_s * 1000))
    except CLUSTER_FAILURES as error:
        if check.mismatches is None:
            raise
        _LOG.debug("the indexes of %s were not listed: %s", calls.table, error)
    except (NoTableError, PermissionDeniedError):
        check.mismatches = None  # the write gets this error too, and reports it in its own way
    except FlottaError as error:
        _LOG.debug("the gateway does not support indexes: %s", error)
        check.mismatches = []
    else:
        known = indexes_of(calls.connections)
        declared = [known.as_declared(calls.table, index) for index in indexes]
        check.mismatches = list(find_mismatches(codec, class_name, declared))
