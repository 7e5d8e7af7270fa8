"""Strict snapshots: views of several shards that all show the same instant, for `snapshot` and read-only transactions.

Each leader pauses its writes and opens a view. Once all have answered, each confirms after a read barrier that no row
or lock has changed since its view. So the confirmed views were all current between the two steps. The other shards are
left out, and only reads of their keys fail.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from flotta_cluster.errors import KvCode, PreconditionFailed
from flotta_cluster.hashing import has_tags, is_within_one_tag, table_key_hash, table_of
from flotta_cluster.requests.request_limits import WRITE_PAUSE_MS_MAX
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.flotta.txn_pb2 import Snapshot

from flotta_gateway.core.scans import Residue, missing_residues
from flotta_gateway.dispatch.call import GatewayCall
from flotta_gateway.dispatch.node_call import RequestFailed, Submit
from flotta_gateway.scans.shared_snapshots import SharedSnapshots
from flotta_gateway.scans.snapshots import SnapshotShards, TableViews
from flotta_gateway.scans.view_calls import ViewOpening, close_leases, too_many_views

TICK_MS: Final = 100
_REFUSALS: Final = (KvCode.PRECONDITION_FAILED, KvCode.RATE_LIMITED)


class StrictSnapshots(SharedSnapshots):
    """Opens strict snapshots, whose shards all show the same instant."""

    _round_ms = 0.0  # when the latest round begins
    _took_ms = 0.0  # how long the latest snapshot took

    async def open_strict(self, tables: Sequence[str], deadline_ms: float, client: str) -> list[Snapshot]:
        """Like `open_shared`, with a part without a view for each shard that is left out."""
        return list(map(_with_gaps, await self.open_shared(tables, deadline_ms, client)))

    async def _open_round(self, tables: Sequence[str], owners: Sequence[int], deadline_ms: float) -> list[TableViews]:
        """Shards get all the time that a pause may take, because it ends with their confirmation anyway, and one that
        ends too early has delayed the writers in vain."""
        left_ms = max(int(deadline_ms - self._clock.monotonic_ms()), 1)  # 0 would ask for a view that is not strict
        request = pb.Operation(kind=pb.OPEN_VIEW, pause_ms=min(left_ms, WRITE_PAUSE_MS_MAX), view_owners=owners)
        with ViewOpening(self._routing) as opening:
            return await self._open_paused(opening, tables, request)

    async def _wait_for_round(self) -> None:
        """Concurrent readers share a pause, and writers get as much time between two pauses as one takes. Rounds begin
        at ticks of the wall clock, so that those of different gateways coincide."""
        now_ms = self._clock.monotonic_ms()
        if now_ms > self._round_ms:
            wait_ms = max(0, self._round_ms + 2 * self._took_ms - now_ms)
            self._round_ms = now_ms + wait_ms + -(self._clock.wall_ms() + wait_ms) % TICK_MS
        await asyncio.sleep((self._round_ms - now_ms) / 1000)

    def _submit_uncounted(self, calls: Sequence[GatewayCall]) -> None:
        for call in calls:
            call.is_counted = False  # a table with more shards than the credential's rate would never get a snapshot
        self._dispatcher.submit_to_shards(calls)

    async def _open_paused(
        self, opening: ViewOpening, tables: Sequence[str], request: pb.Operation
    ) -> list[TableViews]:
        began_ms = self._clock.monotonic_ms()
        pause_ms = request.pause_ms
        until_ms = began_ms + pause_ms * 0.6
        submit = self._submit_uncounted
        opened = await asyncio.gather(*(self._open_views(opening, name, request, until_ms, submit) for name in tables))
        views = [view for table in opened for view in table.views]
        if not all(view.part.view for view in views):
            raise too_many_views()
        refusals = [failure for table in opened for failure in table.failures if failure.code in _REFUSALS]
        if refusals:
            raise RequestFailed(refusals[0])
        answers = await self._confirm([view.part for view in views], self._clock.monotonic_ms() + pause_ms)
        for view, answer in zip(views, answers, strict=True):
            if answer is None:
                close_leases(self._routing, [(view.part, view.leases)])
                view.part.view = 0
            else:
                view.part.expired_ms = int.from_bytes(answer)
        self._took_ms = min(self._clock.monotonic_ms() - began_ms, pause_ms)
        return [TableViews([view for view in table.views if view.part.view], []) for table in opened]


def _with_gaps(snapshot: Snapshot) -> Snapshot:
    """The confirmed parts, and parts without a view for all other keys."""
    parts = list(snapshot.parts)
    gaps = missing_residues([(part.shard_index, part.shard_count) for part in parts]) if parts else [(0, 1)]
    return Snapshot(parts=parts + [Snapshot.Part(shard_index=index, shard_count=count) for index, count in gaps or ()])


class StrictShards:
    """A `ScanSource` that asks only the views which can have the rows. With `keys`, it skips all other rows."""

    def __init__(self, views: SnapshotShards, keys: Sequence[bytes]) -> None:
        self._views = views
        self.residues = views.residues
        self._table_id = table_of(max(part.shard_id for part in views.parts.values()))  # a gap has no id
        self._keys: dict[Residue, list[bytes]] = {}
        for count in {count for _, count in views.parts}:
            for key in keys:
                self._keys.setdefault((table_key_hash(self._table_id, key) % count, count), []).append(key)

    async def ask(
        self, residues: Sequence[Residue], requests: Sequence[pb.Operation], deadline_ms: float, submit: Submit
    ) -> list[pb.ScanPart]:
        needed = dict(pair for pair in zip(residues, requests, strict=True) if self._is_needed(*pair))
        for residue, request in needed.items():
            if not self._views.parts[residue].view:
                raise PreconditionFailed(f"the snapshot lacks shard {residue[0]}, which did not confirm it in time")
            request.keys.extend(self._keys.get(residue, ()))
        answers = await self._views.ask(list(needed), list(needed.values()), deadline_ms, submit)
        parts = dict(zip(needed, answers, strict=True))
        shard_id = next((part.shard_id for part in parts.values()), "")  # its table is charged for the rows
        return [
            parts.get((index, count)) or pb.ScanPart(shard_id=shard_id, shard_index=index, shard_count=count)
            for index, count in residues
        ]

    def _is_needed(self, residue: Residue, request: pb.Operation) -> bool:
        if self._keys:
            return residue in self._keys
        is_one_tag = has_tags(self._table_id) and is_within_one_tag(request.scan.start, request.scan.end)
        return not is_one_tag or table_key_hash(self._table_id, request.scan.start) % residue[1] == residue[0]
