"""Proves how fresh a client's watch is. It needs no state, so any gateway can do it for any watch.

Invariant: a shard's proof covers every write that was committed before the request arrived. Its leader reports its
revision after a read barrier, and after the transactions across shards that were open then have ended.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

from flotta_cluster.errors import Unavailable
from flotta_cluster.tables.namespaces import is_of_namespace
from flotta_proto.flotta.storage_pb2 import CHANGES, ChangesWanted, Operation, Reply, ShardChanges
from flotta_proto.flotta.watch_pb2 import ShardProof

from flotta_gateway.core.scans import Residue
from flotta_gateway.dispatch.dispatcher import Dispatcher
from flotta_gateway.dispatch.node_call import answers_to
from flotta_gateway.dispatch.shard_calls import PinnedTable, WatchCall
from flotta_gateway.watches import positions
from flotta_gateway.watches.batches import ChangeBatch
from flotta_gateway.watches.feeds import ANSWER_BYTES_MAX
from flotta_gateway.watches.hidden_rows import visible_changes


class ProofRequest:
    """The requests to storage nodes for one proof."""

    def __init__(self, dispatcher: Dispatcher, table: PinnedTable, prefix: bytes, deadline_ms: float) -> None:
        self._dispatcher = dispatcher
        self._table = table
        self._prefix = prefix
        self._deadline_ms = deadline_ms

    async def prove(self, after: Mapping[Residue, int]) -> list[ShardProof]:
        """A proof for each shard of the position. Raises HistoryCompacted, Unavailable or RequestFailed."""
        newest = await self._read({shard: ChangesWanted(strong=True) for shard in after})
        goals = {shard: answer.upto for shard, (_, answer) in newest.items()}
        positions.check_reached(after, goals, follows_splits=False)
        proofs = {}
        for shard, (reply, answer) in newest.items():
            index, count = shard
            time_ms = reply.time_ms or answer.now_ms  # 0.10.0 reports only the time of the clocks
            proofs[shard] = ShardProof(shard_index=index, shard_count=count, revision=after[shard], time_ms=time_ms)
        while behind := {shard: _next_of(proof) for shard, proof in proofs.items() if proof.revision < goals[shard]}:
            for shard, (reply, answer) in (await self._read(behind)).items():
                self._advance(proofs[shard], answer, len(reply.value))
        return list(proofs.values())

    async def _read(self, wanted: Mapping[Residue, ChangesWanted]) -> dict[Residue, tuple[Reply, ShardChanges]]:
        make = [
            partial(WatchCall, self._table, index, Operation(kind=CHANGES, changes=changes), self._deadline_ms)
            for (index, _), changes in wanted.items()
        ]
        answers = {}
        for shard, (_, reply) in zip(wanted, await answers_to(self._dispatcher, make), strict=True):
            answer = ShardChanges.FromString(reply.value)
            if (answer.shard_index, answer.shard_count) != shard:
                raise positions.changed_shards()
            if answer.compacted:
                raise positions.too_old(answer.compacted)
            answers[shard] = reply, answer
        return answers

    def _advance(self, proof: ShardProof, answer: ShardChanges, size: int) -> None:
        if answer.upto <= proof.revision:
            raise Unavailable(f"a replica of table {self._table.name!r} lags behind its leader")
        changes = visible_changes(answer.changes) if is_of_namespace(self._table.name) else answer.changes
        batch = ChangeBatch(changes, size)
        part = batch.select(self._prefix)
        if part is not None and (watched := batch.changes_in(part)):
            proof.last_change = watched[-1].revision
        proof.revision = answer.upto


def _next_of(proof: ShardProof) -> ChangesWanted:
    return ChangesWanted(
        after=proof.revision,
        shard_index=proof.shard_index,
        shard_count=proof.shard_count,
        bytes_max=ANSWER_BYTES_MAX,
        at_once=True,
    )
