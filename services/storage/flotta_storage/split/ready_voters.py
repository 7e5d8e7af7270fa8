"""The check before a split entry: the leader asks the other voters whether their children could start at once.

A voter is ready if its early copy is complete and it has applied the log.
"""

from __future__ import annotations

import asyncio
from typing import Final

from flotta_consensus.api import node_of
from flotta_proto.flotta.storage_pb2 import CaughtUpRequest

from flotta_storage.node_parts import NodeParts
from flotta_storage.replicas.replica_table import Replica

ASK_TIMEOUT_MS: Final = 3_000  # the asked node does a read barrier


async def has_ready_quorum(parts: NodeParts, leader: Replica) -> bool:
    """Whether enough voters are ready to form a quorum with the leader. It returns as soon as they have answered, so a
    node that is down delays nothing."""
    voters = leader.machine.members().voters
    missing = len(voters) // 2
    request = CaughtUpRequest(shard_ids=[leader.shard_id], with_children=True)

    async def is_ready(voter: int) -> bool:
        address = parts.model.address_of_number(node_of(voter))
        answer = await parts.asker.nodes.ask(address, lambda stub: stub.CaughtUp, request, ASK_TIMEOUT_MS)
        return answer is not None and not answer.behind

    async with asyncio.TaskGroup() as tasks:
        pending = {tasks.create_task(is_ready(voter)) for voter in voters if voter != leader.replica}
        while 0 < missing <= len(pending):
            answered, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
            missing -= sum(question.result() for question in answered)
        for question in pending:
            question.cancel()
    return missing <= 0
