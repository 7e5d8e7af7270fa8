"""The requests that hand request ids over to a mirror (`request_ids.py`), from the request to the reply."""

from __future__ import annotations

from flotta_consensus.api import StateCorrupt
from flotta_proto.flotta.mirror_pb2 import RequestIds
from flotta_proto.flotta.storage_pb2 import EXPORT_IDS, Operation, Reply
from google.protobuf.message import DecodeError

from flotta_storage.core.limits import Refusal
from flotta_storage.core.shard_state import ShardState
from flotta_storage.core.write_gate import WriteGate
from flotta_storage.mirrors.mirror_command import StepKind
from flotta_storage.mirrors.request_ids import PAGE_BYTES, check_page, export_page, import_payload
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.requests import replies
from flotta_storage.requests.hints import Hints
from flotta_storage.requests.shard_access import LeaderRequest


def serve_id_transfer(request: LeaderRequest) -> None:
    operation = request.operation
    if operation.kind == EXPORT_IDS:
        if request.take_budget(PAGE_BYTES):
            request.after_barrier(lambda state: request.reply(_export(request, state)))
    elif (reply := _answer_without_entry(operation, request.replica, request.gate)) is not None:
        request.reply(reply)
    elif request.take_budget(len(operation.value)):
        payload = import_payload(request.shards.stamps.of(request.replica), request.state.epoch, operation.value)
        request.propose([payload], lambda kind: request.reply(_import_reply(operation, kind, request.shards.hints)))


def _export(request: LeaderRequest, state: ShardState) -> Reply:
    machine = request.replica.machine
    now_ms = request.shards.stamps.of(request.replica)
    applied = machine.applied_index()
    group_ms = machine.group_time_ms()
    try:
        page = export_page(machine.view(), state, request.operation.value, applied, group_ms, now_ms)
    except StateCorrupt:
        return replies.unreadable(request.operation, request.replica)
    return replies.done(request.operation, page.SerializeToString())


def _import_reply(request: Operation, kind: StepKind, hints: Hints) -> Reply:
    if kind is StepKind.DONE:
        return replies.done(request)
    if kind is StepKind.SHARD_MOVED:
        return replies.moved(request, hints)
    return replies.unavailable(request, f"{request.shard_id} does not mirror the shard of these request ids")


def _answer_without_entry(request: Operation, replica: Replica, gate: WriteGate) -> Reply | None:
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
    return None if gate.no_space is None else replies.refused(request, gate.no_space)
