"""Tells producers the position of new jobs in their groups: the next revision of the queue's shard.

A job is confirmed only after an entry of this shard has stored or locked its rows, and that entry follows the read of
its position. So a read that begins after the confirmation returns a higher position, whatever any clock says.
"""

from __future__ import annotations

from dataclasses import replace

from flotta_proto.flotta.queue_stats_pb2 import ListQueuesResponse
from flotta_proto.flotta.storage_pb2 import Reply

from flotta_storage.core.shard_state import ShardState
from flotta_storage.requests import replies
from flotta_storage.requests.shard_access import LeaderRequest


def report_position(request: LeaderRequest) -> None:
    operation = request.operation

    def reply(state: ShardState) -> None:
        if not state.admits(operation.epoch, operation.key):  # the revisions of its new shard may be far ahead
            request.reply(replies.moved(operation, request.shards.hints))
            return
        page = ListQueuesResponse(position=request.replica.applied_revision() + 1)
        request.reply(replies.done(operation, page.SerializeToString()))

    if (refusal := _refusal(request)) is not None:
        request.reply(refusal)
    elif request.take_budget():
        request.after_barrier(reply)


def _refusal(request: LeaderRequest) -> Reply | None:
    gate = request.gate
    operation = request.operation
    if gate.read_only is not None and gate.read_only.mirrored:  # its revisions lag behind those of its source
        text = f"table {gate.rule.name} is a mirror: add jobs with a group at its source, or promote it"
        return replies.refused(operation, replace(gate.read_only, message=text, mirrored=False))
    if gate.read_only is not None:
        return replies.refused(operation, gate.read_only)
    return None
