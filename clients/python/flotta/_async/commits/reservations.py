"""Reservations: a transaction that writes and keeps losing conflicts queues for its keys before it reads them again.

They only ensure progress, since every commit still validates its reads. Where the cluster refuses them (an older
release, a mirror), the transaction retries with backoff.
"""

from __future__ import annotations

import copy
import os
from collections.abc import Mapping, Sequence
from contextlib import suppress

from flotta_cluster.requests.txn_checks import HOLD_MS_MAX, HOLD_MS_MIN, point_keys
from flotta_proto.flotta import txn_pb2 as pb

from flotta._async.connections import Cluster
from flotta._core.messages import raise_unless_ok
from flotta._core.requests.attempts import Attempts, time_for_rerun_s
from flotta._core.requests.flow_window import FlowKey
from flotta._core.requests.retries import nothing_written
from flotta._core.transactions.txn_accesses import Place, RunAccesses, without_keys
from flotta._core.transactions.txn_routing import step_key
from flotta.errors import FlottaError, UnavailableError
from flotta.transport.methods import service

_RESERVE = service(pb, "CrossShard", "reservations")["Reserve"]
# They wait for the functions of other transactions, which must neither fill nor shrink the window of new ones.
_RESERVATIONS = FlowKey("", _RESERVE.path)
RELEASE_MS = 100
HOT_KEYS_MAX = 1_000


class AsyncReservation:
    """The reservation of one `transact` call. `release` must be called. `code` identifies the call's function.

    The client remembers *hot keys*: those for which a function had to queue. Its next call reserves such a key before
    the first read, which saves a run that would lose. The key is forgotten once it has no queue.
    """

    def __init__(self, cluster: Cluster, attempts: Attempts, code: object) -> None:
        self._cluster = cluster
        self._attempts = attempts
        self._code = code
        self._held: pb.CrossShardRequest | None = None
        self._reads: set[Place] = set()  # the keys that `take` has reserved because they were read
        self._hold_ms = 0  # of the last request
        self._is_refused = False
        self._hot: Place | None = None

    @property
    def ticket(self) -> int:
        return 0 if self._held is None else self._held.ticket

    @property
    def was_taken(self) -> bool:
        """Whether the call has asked for a reservation before."""
        return self._hold_ms > 0

    async def take(self, lost: RunAccesses, before: RunAccesses, first_reads: Sequence[Place] = ()) -> None:
        """Reserve what a lost run has used, for twice as long as it took, or as the last reservation lasted.

        A function may pick other keys in each run. So of the keys that were read, only those count that the run
        `before` has read too, and `first_reads`, with which the next run begins."""
        all_txns = lost.txns(write=True)
        reads = lost.single_reads()
        self._reads = (reads & before.single_reads()).union(first_reads) or reads
        txns = without_keys(all_txns, reads - self._reads)
        may_update = bool(lost.updated_keys())
        for name, key in sorted(self._reads - reads):
            txn = txns.setdefault(name, pb.Txn())
            txn.MergeFrom(_writing([key]) if may_update else pb.Txn(compares=[pb.Compare(key=key)]))
        queries = lost.queries_by_table()
        if not any(txn.success for txn in txns.values()):  # a gateway reserves only for writers
            name = next(name for name, txn in all_txns.items() if txn.success)
            txns[name].success.add().delete.key = b"\0" + os.urandom(8).hex().encode()  # which no rival wants
        request = pb.CrossShardRequest(scanned=lost.listed_rows())
        for name, txn in txns.items():
            if txn.compares or txn.success or name in queries:
                request.tables.add(name=name, txn=_writing([step_key(step) for step in txn.success]))
                request.tables[-1].txn.compares.extend(txn.compares)
                request.tables[-1].queries.extend(queries.get(name, ()))
        hold_ms = max(HOLD_MS_MIN + int(2_000 * lost.took_s), 2 * self._hold_ms)
        await self._reserve(request, hold_ms, time_for_rerun_s(lost.took_s))

    async def take_keys(self, table: str, keys: Sequence[bytes]) -> None:
        """Reserve keys for a commit without a function."""
        request = pb.CrossShardRequest(tables=[pb.CrossShardRequest.Table(name=table, txn=_writing(keys))])
        await self._reserve(request, max(HOLD_MS_MIN, 2 * self._hold_ms))

    async def release_if_outdated(self, run: RunAccesses) -> None:
        """Before the commit of a run that has not read all reserved keys. The commit would end the reservation only in
        its own shards, and may wait there for a transaction that waits for the rest."""
        if self._held is None or self._reads <= run.single_reads():
            return
        names = {table.name for table in self._held.tables}
        names.update(name for name, table in run.tables.items() if table.has_reads() or table.has_writes())
        layout = self._cluster.layouts.get(min(names))
        if len(names) > 1 or (layout is not None and layout[1] > 1):
            await self.release()

    async def take_if_hot(self, table: str, keys: Sequence[bytes]) -> None:
        known = self._cluster.hot_keys
        hot = {key: hold_ms for key in keys if (hold_ms := known.get((self._code, table, key)))}
        if hot and not self.was_taken:  # a second reservation could deadlock
            request = pb.CrossShardRequest(tables=[pb.CrossShardRequest.Table(name=table, txn=_writing(list(hot)))])
            self._hot = table, min(hot)
            if not await self._reserve(request, max(hot.values())):
                for key in hot:
                    known.pop((self._code, table, key), None)

    def remember(self, contended: Sequence[Place]) -> None:
        known = self._cluster.hot_keys
        if len(known) >= HOT_KEYS_MAX:
            known.clear()
        known.update(((self._code, *place), self._hold_ms) for place in contended[:HOT_KEYS_MAX] if self._hold_ms)

    async def _reserve(self, request: pb.CrossShardRequest, hold_ms: int, spare_s: float = 0) -> bool:
        """Returns whether it was granted after others. If the wait would leave less than `spare_s`, the function runs
        without a reservation."""
        assert self._held is None, "a call that waits for a second reservation could deadlock"
        attempts = copy.copy(self._attempts)
        attempts.deadline_s -= spare_s
        attempts.flow = _RESERVATIONS
        if self._is_refused or (spare_s and attempts.is_over()):
            return False
        request.ticket = int.from_bytes(os.urandom(8)) | 1
        request.hold_ms = min(hold_ms, HOLD_MS_MAX)
        self._held = request
        self._hold_ms = request.hold_ms
        try:
            with nothing_written():
                response = await self._cluster.exchange(_RESERVE, request, attempts)
                raise_unless_ok(response.status)
        except FlottaError as error:
            self._held = None
            self._is_refused = True
            if isinstance(error, UnavailableError) and not spare_s:
                raise
            return False
        return bool(response.queued)

    def with_hot_key_first(self, txns: dict[str, pb.Txn]) -> dict[str, pb.Txn]:
        """The shard of the first key decides. It takes no lock, so the next holder need not wait for a finish."""
        if self._hot is None or self._hot[0] not in txns:
            return txns
        table, key = self._hot
        txns[table].compares.sort(key=lambda compare: compare.key != key)
        return {table: txns[table], **txns}

    def note_commit(self, txns: Mapping[str, pb.Txn]) -> None:
        """A commit ends the reservation in the shards that it reaches."""
        if self._held is not None and not _has_ranges(self._held):
            reserved = ((table.name, {*point_keys(table.txn)}) for table in self._held.tables)
            if all(name in txns and keys <= {*point_keys(txns[name])} for name, keys in reserved):
                self._held = None

    async def release(self) -> None:
        if (request := self._held) is not None:
            self._held = None
            request.hold_ms = 0
            attempts = Attempts(RELEASE_MS)
            attempts.has_begun = True
            with suppress(FlottaError):  # it expires by itself, and the outcome of the call must not be hidden
                await self._cluster.exchange(_RESERVE, request, attempts)


def _has_ranges(request: pb.CrossShardRequest) -> bool:
    return bool(request.scanned) or any(table.queries for table in request.tables)


def _writing(keys: Sequence[bytes]) -> pb.Txn:
    """Steps that name written keys, without their values."""
    return pb.Txn(success=[pb.Step(delete=pb.DeleteStep(key=key)) for key in keys])
