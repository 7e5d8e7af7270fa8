"""The steps of mirrors, from the request of a gateway to its reply.

A request without a step asks for the shard's progress. Each reply that is OK reports that, even if the step was not
taken because the shard is elsewhere: the gateway compares. So a gateway may retry a step.

Invariant: a shard takes steps only if no client ever wrote to it before the first one. A node refuses clients' writes
once its map calls the table a mirror. An entry that makes the shard part of a mirror follows all writes that were under
way, and finds out whether there were any. The exception is a table that has rejoined: its shards are reopened.
Once the map or the log says that a mirror has stopped for a rollback, no step changes its rows or its witnesses.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from flotta_cluster.hashing import table_of
from flotta_proto.flotta.mirror_pb2 import Step
from flotta_proto.flotta.storage_pb2 import Operation, Reply
from flotta_replica.group_time import AHEAD_MS
from flotta_replica.registry import raise_revisions
from google.protobuf.message import DecodeError

from flotta_storage.core.limits import Refusal
from flotta_storage.core.mirror_progress import NOTHING_COPIED, takes
from flotta_storage.core.write_gate import WriteGate
from flotta_storage.mirrors.mirror_command import (
    StepKind,
    StepOutcome,
    begin_payload,
    mirror_payload,
    reopen_payload,
    split_step_payload,
    witnessed_step_payload,
)
from flotta_storage.mirrors.step_checks import check_step
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.requests import replies
from flotta_storage.requests.shard_access import LeaderRequest, ShardAccess

REVISIONS_AHEAD: Final = 1 << 24  # so that revisions are raised once in millions of changes
PROMOTION_GAP: Final = 1 << 38
"""Revisions that a promotion skips. The source may have used more than the mirror knows of, including the 2^32 of an
unsafe recovery and the 2^36 of a restore."""
UNINFORMED_GAP: Final = 8 * PROMOTION_GAP
"""Revisions that the promotion of a shard skips if it knows no revision of its source. After a rejoin, the source is
ahead by the gap of its own promotion, or by several if the last step of that was logged more than once."""
WRITTEN: Final = "clients wrote to {} before it became a mirror, so nothing is copied into it"
STOPPED: Final = "the mirror {} has stopped, because its source may have lost rows"
FOREIGN: Final = "rows: one of them does not belong to {}: the source has a different number of shards"


def serve_mirror_step(request: LeaderRequest) -> None:
    operation = request.operation
    replica = request.replica
    if not operation.value:
        request.after_barrier(lambda _: request.reply(_progress(operation, replica)))
    elif isinstance(step := _parse_step(request.shards, operation, replica, request.gate), Reply):
        request.reply(step)
    elif request.take_budget(len(operation.value)):
        if step.reopens:
            request.propose([reopen_payload(request.state.epoch, step.after.copy)], partial(_reply, request, step))
        elif replica.mirror_progress() is None:
            request.propose([begin_payload(request.state.epoch)], partial(_after_first_entry, request, step))
        else:
            _propose_step(request, step)


def _parse_step(shards: ShardAccess, request: Operation, replica: Replica, gate: WriteGate) -> Step | Reply:
    """The step that the request asks for, or the reply to it if nothing has to be logged."""
    try:
        step = Step.FromString(request.value)
    except DecodeError:
        return replies.refused(request, Refusal("value", "value is not a flotta.mirror.v1.Step"))
    refusal = check_step(step)
    if refusal is not None:
        return replies.refused(request, refusal)
    if replica.promoted_ms() and not step.reopens:  # it does not matter what the map says by now
        return _progress(request, replica)
    rule = shards.hints.rules.get(table_of(request.shard_id))
    if rule is None or rule.mirror_copy < step.after.copy:
        text = f"this node does not know yet that {request.shard_id} takes copy {step.after.copy} of another table"
        return replies.unavailable(request, text)
    if gate.rule.mirror_stopped and not (step.reopens or _only_ends(step)):
        return replies.unavailable(request, STOPPED.format(rule.name))
    if all(row.deleted for row in step.rows):
        return step
    if not step.before.whole and (shortage := shards.hints.lack_of_space("the mirror copy", request.shard_id)):
        return replies.no_room(request, shortage)
    return step if gate.no_space is None else replies.refused(request, gate.no_space)


def _only_ends(step: Step) -> bool:
    """Whether the step promotes the shard with the rows that it has."""
    return bool(step.after.ended_ms) and not step.rows and not step.HasField("cleared")


def _after_first_entry(request: LeaderRequest, step: Step, result: StepOutcome) -> None:
    if result.kind in (StepKind.DONE, StepKind.ELSEWHERE):  # ELSEWHERE: another request has made the shard a mirror's
        _propose_step(request, step)
    else:
        _reply(request, step, result)


def _propose_step(request: LeaderRequest, step: Step) -> None:
    """Log the step, after an entry that raises the shard's revisions above those of the source if need be. The
    versions of its rows are not enough: deleted keys had versions too. A step that certainly cannot land any more
    is not logged."""
    if _is_late(request, step):
        request.reply(_progress(request.operation, request.replica))
        return
    newest = max([step.after.revision, *(row.version for row in step.rows)])
    newest_ms = max((row.update_time_ms for row in step.rows), default=0)
    payloads = []
    behind = newest - request.replica.applied_revision()
    if step.after.ended_ms and not step.source_is_mirror:
        gap = PROMOTION_GAP if step.after.revision else UNINFORMED_GAP
        payloads.append(raise_revisions(max(0, behind) + gap))
    elif behind >= 0:
        payloads.append(raise_revisions(behind + REVISIONS_AHEAD))
    now_ms = request.shards.stamps.now_ms()
    # Rows keep their times if the clocks of the two clusters differ as little as correct clocks do.
    stamp_ms = max(request.shards.stamps.of(request.replica, now_ms), min(newest_ms, now_ms + AHEAD_MS))
    payloads.append(_encoder_for(request, step)(stamp_ms, request.state.epoch, request.operation.value))
    request.propose(payloads, partial(_reply, request, step))


def _encoder_for(request: LeaderRequest, step: Step) -> Callable[[int, int, bytes], bytes]:
    if request.replica.witnesses() or step.HasField("witness"):
        return witnessed_step_payload
    return split_step_payload if step.HasField("split") else mirror_payload


def _is_late(request: LeaderRequest, step: Step) -> bool:
    """Whether the shard has certainly left the place where the step begins. The gateway knows that place from a
    leader that had applied it, so this one has applied it as soon as it has applied an entry of its own term."""
    replica = request.replica
    role = request.shards.groups.role(request.replica.group)
    progress = replica.mirror_progress()
    state = replica.state()
    if progress is None or state is None or role is None or replica.machine.applied_term() < role.term:
        return False
    return not takes(progress, step, state.shard_count)


def _reply(request: LeaderRequest, step: Step, result: StepOutcome) -> None:
    operation = request.operation
    shard_id = request.operation.shard_id
    if result.kind is StepKind.SHARD_MOVED:
        request.reply(replies.moved(operation, request.shards.hints))
    elif result.kind is StepKind.CHANGING:
        request.reply(replies.unavailable(operation, f"{shard_id} is being split or merged"))
    elif result.kind is StepKind.TOO_NEW:
        request.reply(replies.unavailable(operation, f"the revisions of {shard_id} are still too low"))
    elif result.kind is StepKind.FOREIGN:
        request.reply(replies.refused(operation, Refusal("rows", FOREIGN.format(shard_id), unmet=True)))
    elif result.kind is StepKind.WRITTEN:
        request.reply(_written(operation))
    else:
        has_split = result.kind is StepKind.DONE and step.HasField("split")
        request.reply(_progress(operation, request.replica, result.revision, has_split=has_split))


def _progress(request: Operation, replica: Replica, revision: int = 0, *, has_split: bool = False) -> Reply:
    """How far the shard has come. `revision`: one that shows it; 0: the newest."""
    progress = replica.mirror_progress()
    if progress is None and replica.machine.group_time_ms():
        return _written(request)
    message = (progress or NOTHING_COPIED).to_message()
    message.has_split = has_split
    revision = max(revision, replica.applied_revision())
    return replies.done(request, message.SerializeToString(), revision=revision, witnesses=replica.witnesses())


def _written(request: Operation) -> Reply:
    return replies.refused(request, Refusal("table", WRITTEN.format(request.shard_id), unmet=True))
