"""The requests of a two-phase commit to one shard: their routing and retries, and what their failures mean."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any, Final

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import KvCode, duplicate_index
from flotta_cluster.permissions import Right
from flotta_cluster.requests.node_requests import add_trace
from flotta_cluster.retry import MAY_HAVE_HAPPENED, Failure, Fate
from flotta_cluster.shard_map import Route, ShardMap
from flotta_proto.flotta.storage_pb2 import (
    DECIDE,
    DECIDE_KEYED,
    DECIDE_QUERIED,
    FINISH,
    PREPARE,
    PREPARE_QUERIED,
    READ_TXN,
    Operation,
    Reply,
)
from flotta_proto.kvdb.gateway_pb2 import RequestContext, Status

from flotta_gateway.cross_shard.parts import (
    ShardPart,
)
from flotta_gateway.dispatch.dispatcher import Dispatcher
from flotta_gateway.dispatch.node_call import NodeCall

PREPARES: Final = (PREPARE, PREPARE_QUERIED)
DECIDES: Final = (DECIDE, DECIDE_KEYED, DECIDE_QUERIED)
# They wait for a lock only briefly, if at all, so a shard that is up answers them.
_STEPS: Final = (*PREPARES, *DECIDES, FINISH)
NO_LEADER: Final = (KvCode.UNAVAILABLE, KvCode.NOT_LEADER, KvCode.SHARD_MOVED)
UNREACHED: Final = (*NO_LEADER, KvCode.TIMEOUT)


class PartCall(NodeCall):
    """A request to the shard of a part. It never goes to a shard that has taken that one's keys."""

    is_counted = False  # the whole transaction has been
    is_idempotent = True  # a decide without a request id writes no row, and its commit begins again
    holds_locks = False  # other shards keep keys locked while this call runs
    may_be_logged = False  # by its answer; `history.in_doubt` covers the tries without one

    def __init__(
        self,
        dispatcher: Dispatcher,
        part: ShardPart,
        request: Operation,
        context: RequestContext,
        deadline_ms: float,
        done: Callable[[Any], None],
    ) -> None:
        super().__init__(request, deadline_ms, partial(self._answered, done))
        self._dispatcher = dispatcher
        self.table = part.table
        self.part = part
        self.right = Right.WRITE if part.txn.success else Right.READ
        self.ends_at_lock = request.kind != READ_TXN
        self.node_request = request
        add_trace(request, context)

    def route_in(self, current: ShardMap) -> Route | None:
        record = current.shards.get(self.part.route.shard_id)
        if record is None or record.detail.group_id != self.part.group:
            return None
        table = current.table_by_id(record.detail.table)
        return self.part.route if table is None else current.route_at(table, record.detail.shard_index)

    def gives_up(self, current: ShardMap) -> bool:
        return self.route_in(current) is None

    def accepts_backoff(self, failure: Failure) -> bool:
        self._note_health(failure)
        follows_hint = self.history.pauses == 1 and failure.code is not KvCode.TIMEOUT  # that takes one backoff
        return not self.holds_locks or self.history.in_doubt or follows_hint

    def _answered(self, done: Callable[[Any], None], answer: Reply | Failure) -> None:
        self._note_health(answer)
        self.may_be_logged = isinstance(answer, Reply) or not (
            answer.fate is Fate.NOT_SENT or answer.code in (*NO_LEADER, KvCode.RATE_LIMITED)
        )
        done(answer)

    def _note_health(self, answer: Reply | Failure) -> None:
        if self.kind in _STEPS and (isinstance(answer, Reply) or answer.code in UNREACHED):
            self._dispatcher.set_suspect(self.part.group, isinstance(answer, Failure) and not answer.locked)


def is_duplicate(failure: Failure) -> bool:
    return failure.code is KvCode.PRECONDITION_FAILED and bool(failure.duplicate_index)


def is_refused_add(failure: Failure) -> bool:
    return failure.code is KvCode.PRECONDITION_FAILED and bool(failure.info.key)


def in_table(failure: Failure, table: str) -> Failure:
    """The refusal of an add, with the table of the shard that has sent it, unless that was for another shard."""
    return replace(failure, info=failure.info._replace(table=failure.info.table or table))


def not_written(failure: Failure, *, has_queries: bool = False) -> Failure:
    """Return the failure of a step that cannot commit anything, as the client gets it."""
    if failure.unknown_kind:
        feature = "queries in transactions" if has_queries else "such transactions across shards"
        text = f"storage node {failure.address} runs a release without {feature}: upgrade it first"
        return replace(
            failure, code=KvCode.PRECONDITION_FAILED, message=text, info=ErrorInfo(ErrorReason.UPGRADE_REQUIRED)
        )
    if failure.code in (KvCode.TIMEOUT, KvCode.INTERNAL):
        reason = failure.message.removesuffix(MAY_HAVE_HAPPENED)
        return replace(failure, code=KvCode.UNAVAILABLE, message=f"nothing was written: {reason}")
    return failure


def failure_of_status(status: Status) -> Failure:
    return Failure(
        Fate.REPLIED,
        KvCode(status.code),
        status.message,
        retry_after_ms=status.retry_after_ms,
        duplicate_index=duplicate_index(status),
        info=ErrorInfo.of_message(status.info),
    )
