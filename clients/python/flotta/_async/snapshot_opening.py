"""Opens and closes the snapshots of tables on the cluster.

A *cut* has each transaction whole or not at all, but shows each shard at its own instant. A *strict* snapshot shows one
instant, because writes pause while it is opened. It may lack the shards that were too slow, and the rows that an
undecided transaction had locked.

Invariant: a call that fails or is cancelled closes the snapshots that it has opened.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import NamedTuple

from flotta_proto.flotta import txn_pb2 as pb

from flotta._async import table_admin
from flotta._async.calls import AsyncCalls
from flotta._async.primitives import Interrupt, detach
from flotta._core.messages import raise_unless_read
from flotta._core.requests.attempts import Attempts
from flotta.errors import FlottaError, PreconditionFailedError, UnavailableError
from flotta.transport.methods import service

_SNAPSHOTS = service(pb, "Snapshots", "snapshots")
_OPEN_TABLES = _SNAPSHOTS["OpenTables"]
LATE_CLOSE_MS = 1_000
_NO_INSTANT = (
    "the shards did not all pause in time for a snapshot of one instant; increase the timeout, "
    "or pass strict=False (flotta export: --eventual) if they may show different times"
)

Snapshots = dict[str, pb.Snapshot]
"""By the name of the table."""


class OpenedTables(NamedTuple):
    """The snapshots of some tables, and whether they all show one instant."""

    snapshots: Snapshots
    is_strict: bool


async def open_snapshots(calls: AsyncCalls, tables: Sequence[str], attempts: Attempts, *, strict: bool) -> OpenedTables:
    """Complete snapshots of the tables. `strict`: they show one instant, except for copies of other tables.

    A cut always comes first. For a single shard it suffices. Otherwise it waits, without pausing plain writes, until
    every shard is available and has no undecided transaction.
    """
    snapshots = await open_tables(calls, pb.OpenTablesRequest(tables=tables), attempts)
    has_one_shard = sum(len(snapshot.parts) for snapshot in snapshots.values()) <= 1
    if has_one_shard or not strict:
        return OpenedTables(snapshots, has_one_shard)
    try:
        return OpenedTables(await _replace_with_strict(calls, snapshots, attempts), is_strict=True)
    except PreconditionFailedError:
        # Asked only now, because other snapshots must not depend on the coordinators.
        copies = [name for name in tables if await _is_copy(calls, name, attempts)]
        if not copies:
            raise
    return OpenedTables(await _open_with_copies(calls, tables, copies, attempts), is_strict=False)


async def _open_with_copies(
    calls: AsyncCalls, tables: Sequence[str], copies: Sequence[str], attempts: Attempts
) -> Snapshots:
    """A cut of the copies, and a strict snapshot of the other tables. No transaction writes to both."""
    snapshots = await open_tables(calls, pb.OpenTablesRequest(tables=copies), attempts)
    if originals := [name for name in tables if name not in copies]:
        try:
            snapshots |= (await open_snapshots(calls, originals, attempts, strict=True)).snapshots
        except (FlottaError, Interrupt):
            _close_later(calls, list(snapshots.values()))
            raise
    return snapshots


async def _is_copy(calls: AsyncCalls, table: str, attempts: Attempts) -> bool:
    """Whether each shard got its rows from another cluster or a backup at its own pace, which no pause can undo."""
    options = await table_admin.options_of(calls, table, attempts)
    return options.HasField("mirror") or options.HasField("kept") or options.restoring


async def _replace_with_strict(calls: AsyncCalls, cut: Snapshots, attempts: Attempts) -> Snapshots:
    request = pb.OpenTablesRequest(tables=list(cut))
    snapshots = await _try_strict(calls, cut, attempts)
    while snapshots is None:
        if not await calls.cluster.backoff(attempts):
            raise UnavailableError(_NO_INSTANT)
        try:
            snapshots = await _try_strict(calls, await open_tables(calls, request, attempts), attempts)
        except UnavailableError as error:
            raise UnavailableError(f"{_NO_INSTANT}; the last attempt failed: {error}") from error
    return snapshots


async def _try_strict(calls: AsyncCalls, cut: Snapshots, attempts: Attempts) -> Snapshots | None:
    """Close the cut, and open a strict snapshot of its tables. None: that was incomplete."""
    await close_all(calls, cut.values(), attempts)
    snapshots = await open_tables(calls, pb.OpenTablesRequest(tables=list(cut), strict=True), attempts)
    if _is_complete(snapshots):
        return snapshots
    _close_later(calls, list(snapshots.values()))  # the attempt may have used up the call's time
    return None


def _is_complete(snapshots: Mapping[str, pb.Snapshot]) -> bool:
    return all(part.view and not part.has_locks for snapshot in snapshots.values() for part in snapshot.parts)


async def open_tables(calls: AsyncCalls, request: pb.OpenTablesRequest, attempts: Attempts) -> Snapshots:
    """A snapshot of each table. Those that arrive just after a cancellation are closed."""
    # Gateways park every opening until its round, so that says nothing about a fault. One that waits for a lost shard
    # delays only those of the same tables, which need that shard too.
    tables = ",".join(request.tables)
    send = partial(calls.cluster.exchange, _OPEN_TABLES, request, attempts, table=tables, keeps_place=True)
    attempts.on_late_reply = lambda reply: _close_later(calls, _OPEN_TABLES.parse(reply).snapshots)
    response = await calls.retry_on_overload(send, attempts)
    attempts.on_late_reply = None  # the call's next requests have other replies
    raise_unless_read(response.status)
    return dict(zip(request.tables, response.snapshots, strict=True))


async def close_all(calls: AsyncCalls, snapshots: Iterable[pb.Snapshot], attempts: Attempts) -> None:
    closing = list(snapshots)
    try:
        await _close(calls, closing, attempts)
    except Interrupt:
        _close_later(calls, closing)
        raise


def _close_later(calls: AsyncCalls, snapshots: Sequence[pb.Snapshot]) -> None:
    if any(snapshot.parts for snapshot in snapshots):  # a refusal has none
        detach(partial(_close, calls, snapshots, Attempts(LATE_CLOSE_MS)))


async def _close(calls: AsyncCalls, snapshots: Sequence[pb.Snapshot], attempts: Attempts) -> None:
    attempts.has_begun = True
    try:
        for snapshot in snapshots:
            await calls.cluster.exchange(_SNAPSHOTS["Close"], pb.CloseRequest(snapshot=snapshot), attempts)
    except FlottaError:
        return  # the cluster deletes unused snapshots by itself
