"""The requests that hand request ids over to a mirror (`request_ids.py`), from the request to the reply."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from flotta_consensus.api import Committed, Outcome, StateDamaged
from flotta_proto.flotta.mirror_pb2 import RequestIds
from flotta_proto.flotta.storage_pb2 import EXPORT_IDS, Operation, Reply
from google.protobuf.message import DecodeError

from flotta_storage.core.limits import Refusal
from flotta_storage.core.shard_state import ShardState
from flotta_storage.mirrors.mirror_command import StepKind
from flotta_storage.mirrors.request_ids import PAGE_BYTES, check_page, export_page, import_payload
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.requests import replies
from flotta_storage.requests.budget import OVERHEAD_BYTES
from flotta_storage.requests.connection import Answer
from flotta_storage.requests.shard_access import ShardAccess


class RequestIdTransfers:
    def __init__(self, shards: ShardAccess) -> None:
        self._shards = shards

    def take(self, requests: Sequence[Operation], answer: Answer, no_puts: str) -> None:
        shards = self._shards
        for request in requests:
            admitted = shards.admit(request, has_key=False)
            if isinstance(admitted, Reply):
                answer([admitted], 0)
                continue
            replica, state, _ = admitted
            is_export = request.kind == EXPORT_IDS
            size = OVERHEAD_BYTES + (PAGE_BYTES if is_export else len(request.value))
            if not is_export and (reply := _answer_without_entry(request, replica, no_puts)) is not None:
                answer([reply], 0)
            elif not shards.budget.take(size):
                answer([replies.rate_limited(request)], 0)
            elif is_export:
                shards.after_barrier(request, replica, partial(self._export, request, replica, answer, size))
            else:
                payload = import_payload(shards.stamps.of(replica), state.epoch, request.value)
                done = partial(self._imported, request, answer, size)
                shards.groups.propose_many_with(replica.group, [payload], done, shards.deadlines.of(request))

    def _export(
        self, request: Operation, replica: Replica, answer: Answer, size: int, state: ShardState | Reply
    ) -> None:
        if isinstance(state, Reply):
            answer([state], size)
            return
        machine, now_ms = replica.machine, self._shards.stamps.of(replica)
        applied, group_ms = machine.applied_index(), machine.group_time_ms()
        try:
            page = export_page(machine.view(), state, request.value, applied, group_ms, now_ms)
        except StateDamaged:
            answer([replies.unreadable(request, replica)], size)
        else:
            answer([replies.done(request, page.SerializeToString())], size)

    def _imported(self, request: Operation, answer: Answer, size: int, outcomes: list[Outcome]) -> None:
        (outcome,), hints = outcomes, self._shards.hints
        if not isinstance(outcome, Committed):
            reply = replies.without_result(request, outcome, hints)
        elif outcome.result is StepKind.DONE:
            reply = replies.done(request)
        elif outcome.result is StepKind.SHARD_MOVED:
            reply = replies.moved(request, hints)
        else:
            reply = replies.unavailable(request, f"{request.shard_id} does not mirror the shard of these request ids")
        answer([reply], size)


def _answer_without_entry(request: Operation, replica: Replica, no_puts: str) -> Reply | None:
    """The reply to an import that must not or need not be logged."""
    try:
        page = RequestIds.FromString(request.value)
    except DecodeError:
        return replies.refused(request, Refusal("value", "value is not a flotta.mirror.v1.RequestIds"))
    if (refusal := check_page(page)) is not None:
        return replies.refused(request, refusal)
    if not page.records or replica.promoted_ms():  # another gateway has completed the promotion
        return replies.done(request)
    if replica.mirror_progress() is None:  # a stamped entry would make the shard look written to
        return replies.unavailable(request, f"{request.shard_id} has not begun to copy its source")
    return replies.no_room(request, no_puts) if no_puts else None
