"""Decides when a request may be retried.

An attempt ends in one of three ways:

- **Not sent.** No gateway was reached, so nothing can have been done. Every request may be retried.
- **Answered.** The answer to a write is final, except in three cases in which nothing was done: the cluster is
  overloaded (RATE_LIMITED), a gateway does not know a token file's new token yet, or a shard rejects the write only
  for the time in its request id (`untimely`). A read is retried after the first two, and in a session if the replica
  lags behind it. A function call is also retried if it ran, but its result did not fit into the response.
- **In doubt.** The request was sent, and the connection broke before the answer came. Only a read, a table management
  request, or a write with a request id is retried (`is_safe_to_retry`). The write's shard stores the outcome under
  that id, and returns it.

Shards forget request ids after ten minutes. An id with a timestamp (`request_ids`) is rejected afterwards. With a
caller-supplied id the write could be applied twice, so it is not retried (`is_forgotten`).

After an attempt in doubt, some refusals do not prove that nothing was written. Example: a put is sent, the connection
breaks, and the second attempt finds the shard without a leader. The caller gets OutcomeUnknownError, not
UnavailableError (`raise_in_doubt`).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import AbstractContextManager
from functools import cache
from typing import TYPE_CHECKING, Any, NamedTuple

from flotta_cluster.errors import duplicate_index
from flotta_proto.flotta import kv_pb2
from flotta_proto.flotta.txn_pb2 import CallRequest, CallResponse, CommitRequest, CrossShardRequest
from flotta_proto.kvdb import gateway_pb2 as pb

from flotta import errors
from flotta._core.messages import ERRORS, Request, response_of
from flotta._core.request_ids import REMEMBERED_MS, TIMED, WriteIds, WriteResponse
from flotta._core.requests.attempts import Attempts
from flotta.errors import OutcomeUnknownError

if TYPE_CHECKING:
    from flotta_proto.flotta.queues_pb2 import TakeRequest

CLUSTER_FAILURES = (errors.UnavailableError, OutcomeUnknownError, errors.RateLimitedError, errors.InternalError)
_UNANSWERED = (pb.Status.UNAVAILABLE, pb.Status.TIMEOUT)
_PROVE_NOTHING = (
    *(errors.UnavailableError, errors.NoTableError, errors.PermissionDeniedError),
    *(errors.PreconditionFailedError, errors.PayloadTooLargeError),
)
"""Errors that say nothing about an earlier attempt: permissions and table options may have changed since."""


class RetryPolicy(NamedTuple):
    """The properties of a message that decide whether it is sent again."""

    writes: Sequence[Request] = ()  # the puts and deletes in it
    changes: bool = False  # it changes something besides their keys, so a lost answer leaves the outcome in doubt
    is_idempotent: bool = True  # it may then be sent again, if its writes may
    outlasts_overload: bool = False  # it is sent again after a refusal for overload
    fields_in_doubt: bytes = b""  # serialised fields that are added to it after an attempt in doubt

    def is_safe(self) -> bool:
        """Whether sending the message twice does no harm."""
        return self.is_idempotent and all(map(is_safe_to_retry, self.writes))


READ = RetryPolicy()
METADATA_READ = RetryPolicy(outlasts_overload=True)  # of tables and indexes
METADATA_CHANGE = RetryPolicy(changes=True, outlasts_overload=True)


def is_safe_to_retry(request: Request) -> bool:
    """Whether the request may be sent again after an attempt in doubt."""
    return type(request) is pb.GetRequest or request.options.require_idempotency


def is_forgotten(requests: Iterable[Request], age_ms: int) -> bool:
    """Whether the cluster may have forgotten a write among the requests, whose first attempt began `age_ms` ago, and
    would do it again."""
    if age_ms < REMEMBERED_MS:
        return False
    return any(
        not isinstance(request, pb.GetRequest) and not TIMED.match(request.ctx.request_id) for request in requests
    )


def renewed_id(
    ids: WriteIds,
    request: pb.PutRequest | pb.DeleteRequest | CommitRequest | CrossShardRequest | CallRequest | TakeRequest,
    response: WriteResponse,
    attempts: Attempts,
) -> bool:
    """Learn the cluster's time from a response. True if a shard refused the write only for the time in its request id,
    and no earlier attempt is in doubt: the write has another id now and is to be sent again."""
    ids.heard(response)
    if not response.untimely or attempts.in_doubt:
        return False
    request.ctx.request_id = ids.new()
    return True


def raise_in_doubt(response: WriteResponse) -> None:
    """After an attempt in doubt: raise OutcomeUnknownError unless the response settles the outcome of the write."""
    if isinstance(response, CallResponse) and response.decided:
        return
    status = response.status
    if duplicate_index(status) or status.info.key:  # the shard records these refusals under the request id
        return
    if response.untimely or status.code == pb.Status.RATE_LIMITED or ERRORS.get(status.code) in _PROVE_NOTHING:
        raise errors.OutcomeUnknownError(f"an earlier attempt may have been carried out; {status.message}")


class _NothingWritten:
    """A context manager without state, so all calls share one: a generator would cost each three objects."""

    def __init__(self, words: str) -> None:
        self._words = words

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if isinstance(error, errors.OutcomeUnknownError):
            raise errors.UnavailableError(f"{self._words}: {error}", shard_id=error.shard_id) from error


@cache
def nothing_written(words: str = "nothing was done") -> AbstractContextManager[None, None]:
    """A context manager for reads: a read without an answer leaves no doubt about writes."""
    return _NothingWritten(words)


def may_be_cut_off(reply: Any) -> bool:
    """Whether the gateway got no answer from storage. If the shard itself is down, failing over is harmless."""
    if type(reply) is kv_pb2.BatchResponse:
        return any(may_be_cut_off(response_of(result)) for result in reply.results)
    return (status := getattr(reply, "status", None)) is not None and status.code in _UNANSWERED


def check_request_age(requests: Sequence[Request], attempts: Attempts) -> None:
    age_ms = attempts.begin()
    if age_ms and is_forgotten(requests, age_ms):
        raise OutcomeUnknownError(
            "an earlier attempt may have been carried out, and the cluster may have forgotten its request_id since"
        )
