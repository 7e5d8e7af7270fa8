"""flotta.storage.v1.Backups: reads the rows of a shard for a backup, and loads rows of a backup into a shard.

Invariants: a dump begins after a read barrier, and after the parts of transactions across shards that are open then. So
it has every write that was acknowledged before the call. A load is one log entry, which is applied atomically,
and never replaces a row. A retried load brings back rows that were deleted meanwhile. Only a few dumps run at once,
since the frozen view of each keeps old files on disk.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Final

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import (
    AlreadyExists,
    InvalidArgument,
    NotFound,
    NotLeader,
    PreconditionFailed,
    RateLimited,
    ServiceError,
    ShardMoved,
    Timeout,
    Unavailable,
)
from flotta_cluster.hashing import table_of
from flotta_consensus.api import Committed, Outcome, ReadReady, Rejected, RejectReason
from flotta_consensus.groups import Groups
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.flotta.storage_pb2_grpc import BackupsServicer
from flotta_replica.registry import raise_revisions
from flotta_runtime.saved_rows import read_rows

from flotta_storage.backups.dump import dump
from flotta_storage.backups.restored_rows import LoadKind, LoadResult, load_payload
from flotta_storage.replicas.replica_table import Replica, ReplicaTable
from flotta_storage.replicas.stamps import StampSource
from flotta_storage.requests.hints import Hints
from flotta_storage.requests.replies import NO_ROOM_RETRY_AFTER_MS, NOT_SERVING

BARRIER_TIMEOUT_MS: Final = 3_000
LOAD_TIMEOUT_MS: Final = 10_000
LOCK_PAUSE_S: Final = 0.005
DUMPS_MAX: Final = 8
LOADS_MAX: Final = 16
RETRY_AFTER_MS: Final = 200


class BackupsService(BackupsServicer):
    """The gRPC service that reads a shard's rows for a backup, and loads them in a restore.

    Answers UNAVAILABLE without a `host`, while the node is in no cluster yet.
    """

    def __init__(self, replicas: ReplicaTable, hints: Hints, stamp_ms: StampSource) -> None:
        self._replicas = replicas
        self._hints = hints
        self._stamp_ms = stamp_ms
        self._dumps = asyncio.Semaphore(DUMPS_MAX)
        self._loads = asyncio.Semaphore(LOADS_MAX)
        self.host: Groups | None = None

    async def Dump(self, request: pb.DumpRequest, context: object) -> AsyncIterator[pb.DumpPart]:
        host, replica = self._serving(request.shard_id)
        _check_free(self._dumps, "dumps")
        async with self._dumps:
            outcome = await host.read_barrier(replica.group, BARRIER_TIMEOUT_MS)
            if not isinstance(outcome, ReadReady):
                raise Unavailable(
                    f"this replica cannot reach a quorum of {request.shard_id}",
                    ErrorInfo(ErrorReason.NO_QUORUM),
                    shard_id=request.shard_id,
                )
            revision = replica.applied_revision()
            until_ms = host.now_ms() + BARRIER_TIMEOUT_MS
            while replica.ledger().oldest_until(revision):
                await asyncio.sleep(LOCK_PAUSE_S)
                if host.now_ms() >= until_ms or self._replicas.of_group(replica.group) is not replica:
                    text = f"keys of {request.shard_id} are locked by a transaction across shards: see `flotta status`"
                    raise Unavailable(text, ErrorInfo(ErrorReason.KEY_LOCKED), shard_id=request.shard_id)
            async for part in dump(replica, request.witness):
                yield part

    async def Load(self, request: pb.LoadRequest, context: object) -> pb.LoadResponse:
        return await self._load(request, unfinished=False)

    async def LoadUnfinished(self, request: pb.LoadRequest, context: object) -> pb.LoadResponse:
        """Like `Load`, but refused once this node knows that the table takes writes again, or that another shard has
        this name."""
        return await self._load(request, unfinished=True)

    async def _load(self, request: pb.LoadRequest, *, unfinished: bool) -> pb.LoadResponse:
        host, replica = self._leading(request.shard_id)
        try:
            rows = read_rows(request.rows)
        except ValueError as error:
            raise InvalidArgument(f"rows: {error}") from error
        if not rows:
            raise InvalidArgument("rows: at least one row is needed")
        newest_ms = max(rows.column("update_ms"))
        if newest_ms > request.group_time_ms:
            raise InvalidArgument(f"group_time_ms: it is {request.group_time_ms}, but a row was changed at {newest_ms}")
        if obstacle := self._hints.lack_of_space("the restore", request.shard_id):
            raise RateLimited(obstacle, ErrorInfo(ErrorReason.DISK_FULL), retry_after_ms=NO_ROOM_RETRY_AFTER_MS)
        _check_free(self._loads, "loads")
        async with self._loads:
            rule = self._hints.rules.get(table_of(request.shard_id))
            # Checked last, since the table may take writes again at any time.
            if unfinished and (rule is None or not rule.read_only):
                text = f"{request.shard_id} accepts writes again, so nothing is restored into it"
                raise PreconditionFailed(text, ErrorInfo(ErrorReason.OUTDATED), shard_id=request.shard_id)
            if unfinished and request.group_id != replica.group:  # `default` may be filled from another backup by now
                text = f"{request.shard_id} is now a different shard, so this restore loads nothing into it"
                raise PreconditionFailed(text, ErrorInfo(ErrorReason.OUTDATED), shard_id=request.shard_id)
            payload = load_payload(max(self._stamp_ms(replica), request.group_time_ms), request.rows)
            outcome = await host.propose(replica.group, payload, LOAD_TIMEOUT_MS)
        if not isinstance(outcome, Committed):
            raise self._not_committed(request.shard_id, outcome)
        return pb.LoadResponse(rows=self._checked(request.shard_id, outcome.result).rows)

    async def Written(self, request: pb.WrittenRequest, context: object) -> pb.WrittenResponse:
        """Whether a client ever wrote to a shard, or a restore loaded rows into it. A shard has no group time before
        the first write, which may be a refused one (`upkeep_stamp_ms`). In earlier releases, snapshots, splits and
        merges gave it a group time, too.

        `to_the_end`: also count writes that are on their way, for a table that takes no new ones."""
        host, replica = self._leading(request.shard_id)
        if request.to_the_end:
            outcome = await host.propose(replica.group, raise_revisions(0), LOAD_TIMEOUT_MS)
            if not isinstance(outcome, Committed):
                raise self._not_committed(request.shard_id, outcome)
        elif not isinstance(await host.read_barrier(replica.group, BARRIER_TIMEOUT_MS), ReadReady):
            raise Unavailable(
                f"this replica cannot reach a quorum of {request.shard_id}",
                ErrorInfo(ErrorReason.NO_QUORUM),
                shard_id=request.shard_id,
            )
        return pb.WrittenResponse(written=replica.machine.group_time_ms() > 0)

    def _serving(self, shard_id: str) -> tuple[Groups, Replica]:
        replica = self._replicas.of_shard(shard_id)
        if self.host is None:
            raise Unavailable(NOT_SERVING)
        if replica is None:
            raise NotFound(f"shard_id: this node has no replica of {shard_id}", shard_id=shard_id)
        return self.host, replica

    def _leading(self, shard_id: str) -> tuple[Groups, Replica]:
        host, replica = self._serving(shard_id)
        role = host.role(replica.group)
        if role is None or not role.is_leader:
            raise self._elsewhere(shard_id, role.leader if role is not None else 0)
        return host, replica

    def _elsewhere(self, shard_id: str, leader: int) -> NotLeader:
        return NotLeader(self._hints.leader(shard_id, leader) or None, shard_id=shard_id)

    def _not_committed(self, shard_id: str, outcome: Outcome) -> ServiceError:
        if not isinstance(outcome, Rejected):
            return Timeout(f"{shard_id} did not answer in time", shard_id=shard_id)
        if outcome.reason in (RejectReason.NOT_LEADER, RejectReason.NO_LEADER):
            return self._elsewhere(shard_id, outcome.leader)
        if outcome.reason is RejectReason.OVERLOADED:
            return RateLimited("the storage node has too much to replicate", retry_after_ms=RETRY_AFTER_MS)
        return Unavailable(f"the storage node refused the request: {outcome.reason.value}", shard_id=shard_id)

    def _checked(self, shard_id: str, result: LoadResult) -> LoadResult:
        if result.kind is LoadKind.MOVED:
            raise ShardMoved(shard_id, self._hints.new_node(shard_id) or None)
        if result.kind is LoadKind.CONFLICT:
            raise AlreadyExists(f"rows: the key {_key_text(result.key)} already has a different row", shard_id=shard_id)
        if result.kind is LoadKind.TOO_NEW:
            text = f"rows: the key {_key_text(result.key)} has a version above the revision of this shard"
            raise PreconditionFailed(text, shard_id=shard_id)
        return result


def _check_free(slots: asyncio.Semaphore, what: str) -> None:
    if slots.locked():
        raise RateLimited(f"this node has reached its limit of concurrent {what}", retry_after_ms=RETRY_AFTER_MS)


def _key_text(key: bytes) -> str:
    return repr(key[:64])[1:]
