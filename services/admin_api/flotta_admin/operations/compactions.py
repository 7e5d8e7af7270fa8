"""Compactions: sends the request to the storage nodes and tracks it as an operation.

The nodes queue the work and are then asked how many replicas are left. A DEAD node is included only if the request
names it. One operation runs at a time, and a request that the same admin service gets meanwhile joins it. If the
operation is cancelled, the nodes are asked to drop what they have not begun. The operation fails if a node cannot
compact a replica or restarts before it has finished. It also fails if some node misses `SILENCES_MAX` polls in a row,
or if this service stops; then the nodes continue.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

from flotta_cluster.backoff import poll_pauses_s
from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import NotFound, PreconditionFailed, ServiceError, Unavailable
from flotta_proto.flotta import operator_pb2 as pb
from flotta_proto.flotta import storage_pb2
from flotta_proto.kvdb.coordinator_pb2 import DEAD, ClusterState
from flotta_runtime.logging import get_logger

from flotta_admin.cluster.coordinator import CoordinatorClient
from flotta_admin.cluster.node_clients import NodeCommands, joined
from flotta_admin.operations.operation import OperationEnded, RunningOperation, cancel

LOOK_EVERY_S: Final = 1.0
SILENCES_MAX: Final = 60  # questions in a row to which some node gave no answer
STOPPED: Final = "the admin service that tracked it was stopped; the nodes continue the work"


class _Target(NamedTuple):
    """A node, and the shards to compact there. No shards: all of the node's replicas."""

    address: str
    shards: tuple[str, ...]


class _Followed:
    """The replicas for which a running operation waits."""

    def __init__(self) -> None:
        self.targets: dict[str, _Target] = {}  # by node
        self.runs: dict[str, int] = {}  # the start number of each node that has replicas to compact
        self.orders = 0
        self.is_over = False  # no order can join any more

    def join(self, targets: Mapping[str, _Target], runs: Mapping[str, int]) -> None:
        for node_id, (address, shards) in targets.items():
            before = self.targets.get(node_id)
            if before is not None:
                shards = tuple(sorted({*before.shards, *shards})) if before.shards and shards else ()
            self.targets[node_id] = _Target(address, shards)
        self.orders += 1
        self.runs = {**runs, **self.runs}  # the first start number shows whether earlier orders were lost


class Compactions:
    """Sends compaction requests to storage nodes, and tracks them as operations. Call `close()` at the end."""

    def __init__(self, coordinators: CoordinatorClient, orders: NodeCommands) -> None:
        self._coordinators = coordinators
        self._orders = orders
        self._followed: dict[int, _Followed] = {}  # by operation
        self._tasks: dict[int, asyncio.Task[None]] = {}
        self._begins = asyncio.Lock()  # the next order sees what the one before it has begun
        self._log = get_logger("admin.compactions")

    async def order(self, shard_ids: Collection[str], node_ids: Collection[str]) -> tuple[int, int]:
        """The number of replicas to compact, and the operation's number; two zeros if there is nothing to compact. If a
        compaction is running already, the number is that of its operation. That follows these replicas, too, unless
        another admin service runs it; the nodes compact them in either case. Unavailable if a node did not accept the
        request; others may have, and repeating it does no harm. PreconditionFailed if no operation can begin; then the
        nodes drop what they have not begun."""
        state = await self._coordinators.state(all_tables=True)
        asked = _nodes(state, shard_ids, node_ids)
        shards = tuple(sorted(shard_ids))
        targets = {node_id: _Target(state.nodes[node_id].address, shards) for node_id in asked}
        answers, failed = await self._ask(targets, storage_pb2.CompactRequest.ORDER)
        if failed:
            raise Unavailable(
                f"{len(failed)} of {len(asked)} nodes did not accept the request; retry later: {'; '.join(failed[:3])}"
            )
        counts = sum(answer.replicas for answer in answers.values())
        if not counts:
            return 0, 0
        runs = {node_id: answer.run for node_id, answer in answers.items() if answer.replicas}
        try:
            return counts, await self._operation(counts, targets, runs)
        except PreconditionFailed:  # then no other compaction is running either
            await self._ask(targets, storage_pb2.CompactRequest.DROP)
            raise

    async def _operation(self, steps: int, targets: Mapping[str, _Target], runs: Mapping[str, int]) -> int:
        """The number of the operation that follows this request: the one that is running, or a new one."""
        request = pb.BeginCompactionRequest(steps=steps)
        while True:
            async with self._begins:
                reply: pb.OrderResponse = await self._coordinators.order("BeginCompaction", request)
                number = reply.job.number
                followed = self._followed.get(number)
                if followed is None:
                    if reply.job.left == reply.job.steps == steps:  # otherwise another admin service follows it
                        self._follow_new(number, steps, targets, runs)
                    return number
                if not followed.is_over:
                    followed.join(targets, runs)
                    return number
            await asyncio.wait((self._tasks[number],))  # then a new operation can begin

    def _follow_new(self, number: int, steps: int, targets: Mapping[str, _Target], runs: Mapping[str, int]) -> None:
        followed = self._followed[number] = _Followed()
        followed.join(targets, runs)
        task = self._tasks[number] = asyncio.create_task(
            self._follow(number, steps, followed), name=f"operation {number}"
        )

        def forget(_: object) -> None:
            del self._followed[number], self._tasks[number]

        task.add_done_callback(forget)

    async def close(self) -> None:
        """End what is followed as failed, if the coordinators can be reached soon."""
        await cancel(list(self._tasks.values()))

    async def _follow(self, number: int, steps: int, followed: _Followed) -> None:
        operation = RunningOperation(self._coordinators, number)
        operation.steps = steps
        try:
            why = await operation.while_wanted(self._until_done(operation, followed))
            await operation.end(why or f"{operation.steps} replicas compacted", failed=bool(why))
        except OperationEnded:
            listed = await self._coordinators.operations(pb.ListJobsRequest(number=number))
            if [job.status for job in listed.jobs] == ["CANCELLED"]:
                await self._ask(followed.targets, storage_pb2.CompactRequest.DROP)
        except asyncio.CancelledError:
            await operation.fail(STOPPED)
            raise
        except ServiceError as error:
            self._log.info("stopped tracking a compaction", operation=number, reason=error.message)
        finally:
            followed.is_over = True

    async def _until_done(self, operation: RunningOperation, followed: _Followed) -> str:
        """Why the compaction failed; empty if it succeeded."""
        silences = 0
        pauses_s = poll_pauses_s(LOOK_EVERY_S)
        failures: dict[str, str] = {}
        while True:
            orders = followed.orders
            answers, silent = await self._ask(dict(followed.targets), storage_pb2.CompactRequest.ASK)
            if followed.orders != orders:
                continue  # the answers may be older than the request that has joined
            silences = silences + 1 if silent else 0
            for node_id, answer in answers.items():
                if answer.failure:
                    failures[node_id] = answer.failure
                elif followed.runs.get(node_id, answer.run) != answer.run:
                    failures[node_id] = "it restarted before it had finished"
                if not answer.replicas:
                    followed.runs.pop(node_id, None)
            if not silent:
                left = sum(answer.replicas for answer in answers.values())
                operation.steps = max(operation.steps, operation.done + left)
                operation.done = operation.steps - left
                if not left:
                    followed.is_over = True
                    return "; ".join(f"{node_id}: {why}" for node_id, why in failures.items())
            if silences >= SILENCES_MAX:
                followed.is_over = True
                return f"a node failed to respond {SILENCES_MAX} times in a row: {'; '.join(silent[:3])}"
            await asyncio.sleep(LOOK_EVERY_S if silent else next(pauses_s))

    async def _ask(
        self, targets: Mapping[str, _Target], what: storage_pb2.CompactRequest.What.ValueType
    ) -> tuple[dict[str, storage_pb2.CompactResponse], list[str]]:
        """The answers by node, and a reason for each node without an answer."""
        asked = await asyncio.gather(*(self._orders.compact(*target, what) for target in targets.values()))
        answers = {}
        silent = []
        for node_id, answer in zip(targets, asked, strict=True):
            if isinstance(answer, str):
                silent.append(f"{node_id}: {answer}")
            else:
                answers[node_id] = answer
        return answers, silent


def _nodes(state: ClusterState, shard_ids: Collection[str], node_ids: Collection[str]) -> list[str]:
    """The nodes that hold the replicas to compact."""
    if not state.shards:
        raise PreconditionFailed(
            "the cluster has no shards yet: run `flotta init`, or POST /admin/config/shard-init",
            ErrorInfo(ErrorReason.NO_SHARDS),
        )
    for shard_id in shard_ids:
        if shard_id not in state.shards:
            raise NotFound(f"target_shards: shard not found: {shard_id[:64]}")
    for node_id in node_ids:
        if node_id not in state.nodes:
            raise NotFound(f"target_nodes: node not found: {node_id[:64]}")
    chosen = joined(state) & (set(node_ids) or {name for name, node in state.nodes.items() if node.status != DEAD})
    if shard_ids:
        chosen &= {node_id for shard_id in shard_ids for node_id in state.shards[shard_id].replicas}
    return sorted(chosen)
