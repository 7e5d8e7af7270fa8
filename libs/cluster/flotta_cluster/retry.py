"""Decides whether a failed request is retried, at which node and when. Pure.

Invariants:
- A write is in doubt when it was sent and then got no reply, TIMEOUT or INTERNAL: it may have happened. The client gets
  the INTERNAL, and the write is not retried. After the other two, a write with a request id is retried, since the
  shard recognises the duplicate by the id. The client of a write without an id gets TIMEOUT then.
- Once an attempt of a write is in doubt, the client gets "it did not happen" only if the shard has logged that under
  the request id.
- A read can be retried safely.
- `decide` retries a request only after UNAVAILABLE, NOT_LEADER, SHARD_MOVED or TIMEOUT. A write in doubt with a
  request id is also retried after RATE_LIMITED.
- Another replica is asked at once if a node names it as the leader, if the last attempt was not sent, or if a read got
  UNAVAILABLE. After a backoff, NOT_LEADER has that effect too: the node may be cut off, and know no better. If there is
  no replica that was not tried, and in all other cases, there is a backoff first.
- No attempt starts after the caller's deadline, and there are at most `attempts_max`.
- A request that has waited long, and is not in doubt, gets its answer well before its deadline.
"""

from __future__ import annotations

import enum
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import cast

from flotta_proto.flotta.storage_pb2 import Reply
from flotta_proto.kvdb.gateway_pb2 import Status

from flotta_cluster.backoff import backoff
from flotta_cluster.error_info import NO_INFO, ErrorInfo
from flotta_cluster.errors import KvCode, ServiceError, duplicate_index

BACKOFF_MS = 25
BACKOFF_MS_MAX = 1000
ATTEMPTS_MAX = 192  # enough to ask three replicas every second for a minute
# The backoff that is returned to clients after UNAVAILABLE, NOT_LEADER and SHARD_MOVED, unless the node has named one.
RETRY_AFTER_MS = 100
PAUSE_MS_MIN = 2  # a pause leaves at least this time for the next attempt
# A node waits at a lock for most of the time that is left. With less than this, its reply could miss the deadline, and
# the client would get TIMEOUT instead of the reason.
LOCKED_MS_MIN = 800
# A request gives up this share of its pauses before its deadline. Otherwise all requests of a burst would retry ever
# faster, and their refusals would leave together, too late to tell the clients that nothing was written.
GIVE_UP_SHARE = 0.05
GIVE_UP_MS_MAX = 250  # the SDK makes no further attempt with less
MAY_HAVE_HAPPENED = "; the write may have happened"  # ends the message of a write that has timed out

_CERTAINLY_NOT = frozenset({KvCode.UNAVAILABLE, KvCode.NOT_LEADER, KvCode.SHARD_MOVED})
# A retried write may also get these: after the first attempt, the load, its table or the client's access may change.
_DID_NOT = _CERTAINLY_NOT | {
    KvCode.RATE_LIMITED,
    KvCode.NO_TABLE,
    KvCode.PRECONDITION_FAILED,
    KvCode.PAYLOAD_TOO_LARGE,
    KvCode.PERMISSION_DENIED,
}


class Fate(enum.Enum):
    """How far an attempt got, as far as the sender can know."""

    REPLIED = "replied"
    NOT_SENT = "not sent"  # certainly: no byte left this process
    LOST = "lost"  # sent, then the connection broke or the attempt timed out


@dataclass(frozen=True, slots=True)
class Failure:
    """A failed attempt. One that is LOST has the code TIMEOUT."""

    fate: Fate
    code: KvCode
    message: str
    address: str = ""
    shard_id: str = ""
    leader_hint: str = ""  # for NOT_LEADER: the address of the leader, if the node knows it
    new_node_hint: str = ""  # for SHARD_MOVED: the address of a node that should have the shard
    retry_after_ms: int = 0
    untimely: bool = False  # refused because of the time in its request id; the shard accepts `time_ms`
    time_ms: int = 0
    revision: int = 0  # the shard's revision when it refused; 0: unknown
    shard_count: int = 0  # the modulus by which the key's shard was found
    decided: bool = False  # the shard logged this answer under the request id, so it holds for every attempt
    mirrored: bool = False  # the table follows one of another cluster, which takes the writes
    locked: bool = False  # a transaction across shards has locked a key
    cut_off: bool = False  # the sender cannot reach the shard, but another gateway may
    duplicate_index: str = ""  # the unique index that has refused the write
    unknown_kind: bool = False  # the node's release lacks the kind of the request
    info: ErrorInfo = NO_INFO


def failure_of_reply(reply: Reply, address: str, shard_count: int) -> Failure:
    """The failure in a node's reply. An unknown code counts as INTERNAL."""
    try:
        code = KvCode(reply.code)
    except ValueError:
        code = KvCode.INTERNAL
    if code is KvCode.CODE_UNSPECIFIED:
        code = KvCode.INTERNAL
    return Failure(
        Fate.REPLIED,
        code,
        reply.message,
        address,
        reply.shard_id,
        reply.leader_hint,
        reply.new_node_hint,
        reply.retry_after_ms,
        reply.untimely,
        reply.time_ms,
        reply.revision,
        shard_count,
        reply.decided,
        reply.mirrored,
        reply.locked,
        duplicate_index=duplicate_index(reply),
        unknown_kind=reply.unknown_kind,
        info=ErrorInfo.of_message(reply.info),
    )


def failure_of_error(error: ServiceError) -> Failure:
    """The failure for an error that the sender itself found, so that it did not send this attempt."""
    return Failure(
        Fate.NOT_SENT,
        error.kv_code,
        error.message,
        shard_id=error.shard_id or "",
        leader_hint=error.leader_hint or "",
        retry_after_ms=error.retry_after_ms,
        info=error.info,
    )


@dataclass(frozen=True, slots=True)
class AttemptHistory:
    """The attempts of one request so far."""

    attempts: int = 0
    pauses: int = 0
    in_doubt: bool = False
    tried: tuple[str, ...] = ()  # addresses tried since the last pause
    met_lock: bool = False  # a node has reported a lock, in the latest attempts without a pause
    paused_ms: int = 0  # the planned length of all pauses


NO_ATTEMPTS = AttemptHistory()


@dataclass(frozen=True, slots=True)
class Resend:
    """Send the request again after `delay_ms`, or as soon as the shard's route on the map changes.

    `to` is the node to ask; if empty, the map decides. `hint` is the node to ask if the map has not changed by then.
    Its replica may have another epoch than the map. `refresh`: fetch the newest map meanwhile.
    """

    history: AttemptHistory
    delay_ms: int = 0
    to: str = ""
    hint: str = ""
    refresh: bool = False


@dataclass(frozen=True, slots=True)
class FinalAnswer:
    """Answer the client with this failure."""

    failure: Failure


def decide(
    history: AttemptHistory,
    failure: Failure,
    *,
    write: bool,
    deduplicated: bool,
    alternatives: Sequence[str],
    remaining_ms: float,
    jitter: float,
    attempts_max: int = ATTEMPTS_MAX,
) -> Resend | FinalAnswer:
    """The next step after `failure`.

    `deduplicated`: the request carries a request id. `alternatives`: all replicas that could serve or redirect the
    request, also those that were tried. `jitter`: a random number in [0, 1).
    """
    doubtful = write and failure.code in (KvCode.TIMEOUT, KvCode.INTERNAL)
    history = replace(
        history,
        attempts=history.attempts + 1,
        in_doubt=history.in_doubt or doubtful,
        tried=(*history.tried, failure.address),
        met_lock=failure.locked or (history.met_lock and bool(history.tried)),
    )
    ended = history.attempts >= attempts_max or (failure.locked and remaining_ms < LOCKED_MS_MIN)
    if deduplicated and history.in_doubt and failure.code == KvCode.RATE_LIMITED:
        return final_answer(history, failure) if ended else _wait_out(history, failure, remaining_ms, jitter)
    lost = failure.code == KvCode.TIMEOUT
    if not lost and failure.code not in _CERTAINLY_NOT:
        return final_answer(history, failure)
    if lost and write and not deduplicated:
        return final_answer(history, failure)
    if ended or remaining_ms < 2 * PAUSE_MS_MIN:
        return final_answer(history, failure)
    if resend := _resend_at_once(history, failure, alternatives, write=write):
        return resend
    if not history.in_doubt and remaining_ms < min(GIVE_UP_SHARE * history.paused_ms, GIVE_UP_MS_MAX):
        return final_answer(history, failure)
    delay_ms = min(pause_ms(history.pauses, jitter), int(remaining_ms / 2))
    return Resend(
        _after_pause(history, delay_ms),
        delay_ms=delay_ms,
        hint=failure.new_node_hint or failure.leader_hint,
        refresh=True,
    )


def _resend_at_once(
    history: AttemptHistory, failure: Failure, alternatives: Sequence[str], *, write: bool
) -> Resend | None:
    """To a replica that has not been tried since the last backoff; None if that would not help."""
    if failure.code == KvCode.NOT_LEADER and failure.leader_hint and failure.leader_hint not in history.tried:
        return Resend(history, to=failure.leader_hint)
    is_leaderless = failure.code == KvCode.NOT_LEADER and history.pauses > 0
    if failure.fate is Fate.NOT_SENT or is_leaderless or (failure.code == KvCode.UNAVAILABLE and not write):
        # The order alternates, because a follower without a leader holds a read until its attempt times out.
        in_order = alternatives[::-1] if history.pauses % 2 else alternatives
        for address in in_order:
            if address not in history.tried:
                return Resend(history, to=address, refresh=failure.fate is Fate.NOT_SENT)
    return None


def _wait_out(history: AttemptHistory, overload: Failure, remaining_ms: float, jitter: float) -> Resend | FinalAnswer:
    """Waits as long as an overloaded shard asks, or until its route changes: only the shard knows whether an earlier
    attempt of the write happened. If the deadline comes before that, the client is answered at once."""
    usual_ms = min(pause_ms(history.pauses, jitter), int(remaining_ms / 2))
    delay_ms = max(usual_ms, overload.retry_after_ms)
    if remaining_ms < delay_ms + PAUSE_MS_MIN:
        return final_answer(history, overload)
    return Resend(_after_pause(history, delay_ms), delay_ms=delay_ms)


def _after_pause(history: AttemptHistory, delay_ms: int) -> AttemptHistory:
    return replace(history, pauses=history.pauses + 1, tried=(), paused_ms=history.paused_ms + delay_ms)


def pause_ms(pauses: int, jitter: float) -> int:
    """25 ms, doubled with each pause up to 1 s, plus up to a quarter at random."""
    return int(backoff(pauses, BACKOFF_MS, BACKOFF_MS_MAX, jitter))


def out_of_time(history: AttemptHistory, last: Failure | None, *, write: bool, sent: bool) -> Failure:
    """The failure for a client whose deadline passed after its request was `sent`, or while it waited for the next
    attempt."""
    shard_id = last.shard_id if last else ""
    leader_hint = last.leader_hint if last else ""
    if sent or (write and history.in_doubt):
        may = MAY_HAVE_HAPPENED if write else ""
        message = f"the deadline passed before an answer came{may}"
        return Failure(Fate.LOST, KvCode.TIMEOUT, message, shard_id=shard_id, leader_hint=leader_hint)
    if last is not None:
        return last
    return Failure(Fate.NOT_SENT, KvCode.UNAVAILABLE, "the deadline passed before the request could be sent")


def final_answer(history: AttemptHistory, failure: Failure) -> FinalAnswer:
    """The answer when the request is not sent again.

    A write in doubt stays in doubt, whatever a later attempt reports, unless the shard answers from what it logged
    under the request id. An untimely request id is no such answer, because the shard may have forgotten the id.
    """
    says_it_did_not = (failure.code in _DID_NOT and not failure.decided) or failure.untimely
    if history.in_doubt and says_it_did_not:
        message = f"an earlier attempt may have happened; the last one failed: {failure.message}"
        in_doubt = replace(failure, code=KvCode.TIMEOUT, message=message, info=NO_INFO, untimely=False, time_ms=0)
        return FinalAnswer(in_doubt)
    return FinalAnswer(failure)


def status_of(failure: Failure) -> Status:
    """The `status` field of the response to KvDB's clients."""
    return Status(
        code=cast("Status.Code.ValueType", int(failure.code)),
        message=failure.message,
        leader_hint=failure.leader_hint or failure.new_node_hint,
        shard_id=failure.shard_id,
        cut_off=failure.cut_off,
        duplicate_index=failure.duplicate_index,
        info=failure.info.to_message(),
        retry_after_ms=failure.retry_after_ms or (RETRY_AFTER_MS if failure.code in _CERTAINLY_NOT else 0),
    )
