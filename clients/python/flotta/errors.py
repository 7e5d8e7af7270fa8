"""The client's errors. Each class says what the caller can conclude about the request.

Programs read an error's class, `reason` and `effect`. Its message is for people, and may change.
A missing key is not an error: `get` and `delete` return None.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from flotta_cluster.error_info import Effect, ErrorReason

from flotta._pickled_codes import State, with_enum_codes, with_plain_codes
from flotta._warning_types import FlottaWarning as FlottaWarning
from flotta.rewrite_progress import RewriteProgress

if TYPE_CHECKING:
    from flotta.changes import Change


class FlottaError(Exception):
    """Base class for all client errors. `shard_id` is set if the response identified a shard.

    `effect` is an `Effect`, and says what the call has changed. It is UNKNOWN for `OutcomeUnknownError` and
    `InternalError`, and otherwise NONE. In calls that write in several steps, such as `delete_range`, it also covers
    the other steps.

    `reason` tells refusals of one class apart: compare it with an `ErrorReason`. It is empty if the class says all that
    is known."""

    effect: Effect = Effect.NONE
    reason: str = ""

    def __init__(self, message: str, *, shard_id: str = "", reason: str = "") -> None:
        super().__init__(message)
        self.shard_id = shard_id
        if reason:  # a program's subclass may have an attribute of this name
            self.reason = reason

    def __reduce__(self) -> tuple[Any, ...]:
        return (*super().__reduce__()[:2], with_plain_codes(vars(self), effect=Effect, reason=ErrorReason))

    def __setstate__(self, state: State | None) -> None:
        super().__setstate__(with_enum_codes(state, effect=Effect, reason=ErrorReason))


class InvalidArgumentError(FlottaError):
    """The request is invalid. The message says what to change."""


class PayloadTooLargeError(InvalidArgumentError):
    """A value, or the whole request, is larger than the cluster accepts. `size` and `limit` are in bytes, and 0 unless
    the cluster has reported them."""

    size: int = 0
    limit: int = 0


class OutOfRangeError(InvalidArgumentError):
    """The requested bytes extend past the end of a region."""


class NoTableError(FlottaError):
    """The table does not exist."""


class NoIndexError(FlottaError):
    """The table has no such index."""


class AlreadyExistsError(FlottaError):
    """The key exists although `if_absent` was set, or the name of a new table or index is already taken."""


class VersionMismatchError(FlottaError):
    """The key's version does not match `if_version`. For a missing key, only a put raises this; a delete returns
    None."""


class DecodeError(FlottaError):
    """The stored value of `key` does not match the table's type. When raised by a watch, `change` holds the undecoded
    change, and the watch continues after it."""

    def __init__(self, message: str, *, key: bytes = b"") -> None:
        super().__init__(message)
        self.key = key
        self.change: Change[bytes] | None = None


class RewriteError(FlottaError):
    """A `rewrite` has finished, but some rows failed and are unchanged. `failures` maps the first 100 of their keys to
    their errors, and `progress` has the counts.
    """

    effect = Effect.PARTIAL

    def __init__(
        self, message: str, *, progress: RewriteProgress | None = None, failures: dict[bytes, Exception] | None = None
    ) -> None:
        super().__init__(message)
        self.progress = progress or RewriteProgress()
        self.failures = failures or {}


class BatchError(FlottaError):
    """Some requests of `batch` or `call_many` have failed, or a conditional commit cannot return some of its results.
    `results` has the result or the error of each request or step, in the order given, and `failures` maps the positions
    of the failed ones to their errors. `effect` covers the whole call.
    """

    def __init__(self, message: str, *, results: list[Any] | None = None) -> None:
        super().__init__(message)
        self.results = results or []

    @property
    def failures(self) -> dict[int, FlottaError]:
        return {position: result for position, result in enumerate(self.results) if isinstance(result, FlottaError)}


class PermissionDeniedError(FlottaError):
    """The token is wrong or missing, or its credential does not allow this."""


class PreconditionFailedError(FlottaError):
    """The cluster or the data is not in the state that the request requires, or a server-side function failed. The
    message has the details."""


class DuplicateError(PreconditionFailedError):
    """Another row has the same value in the index named by `index`."""

    reason = ErrorReason.DUPLICATE_VALUE

    def __init__(self, message: str, *, shard_id: str = "", index: str = "") -> None:
        super().__init__(message, shard_id=shard_id)
        self.index = index


class BoundError(PreconditionFailedError):
    """An add or an increment would take the counter under `key` in `table` beyond its `min` or `max`. `value` is the
    counter before that add."""

    reason = ErrorReason.OUT_OF_BOUNDS

    def __init__(self, message: str, *, shard_id: str = "", table: str = "", key: bytes = b"", value: int = 0) -> None:
        super().__init__(message, shard_id=shard_id)
        self.table = table
        self.key = key
        self.value = value


class UpgradeRequiredError(PreconditionFailedError):
    """A server runs a release that is too old for this client or request. Nothing was written."""

    reason = ErrorReason.UPGRADE_REQUIRED


class RateLimitedError(FlottaError):
    """The cluster is overloaded, or the credential has hit one of its limits. Retry after `retry_after_ms`."""

    def __init__(self, message: str, *, shard_id: str = "", retry_after_ms: int = 0, reason: str = "") -> None:
        super().__init__(message, shard_id=shard_id, reason=reason)
        self.retry_after_ms = retry_after_ms


class CompactedError(FlottaError):
    """A watch cannot resume because the cluster no longer has all changes since its position. Reload the rows with
    `watch(present=True)`."""


class UnavailableError(FlottaError):
    """The call could not be served within the timeout and had no effect. A retry may succeed, unless the client or
    watch is closed."""


class CertificateError(UnavailableError):
    """The client cannot connect because a certificate has expired or is not yet valid. The message identifies the
    certificate."""


class OutcomeUnknownError(FlottaError):
    """No response arrived in time. A write may have been applied, or may still be applied later."""

    effect = Effect.UNKNOWN


class UnansweredReadError(UnavailableError, OutcomeUnknownError):
    """A read got no response in time. It had no effect, so handle it as an `UnavailableError`. It also derives from
    `OutcomeUnknownError`, only for programs that catch that around reads."""

    effect = Effect.NONE


class LockTimeoutError(FlottaError):
    """The wait for a lock timed out, so the `lock` block did not run."""


class LockLostError(FlottaError):
    """The `lock` block ran, but the lock was lost before the block finished. Another client may have held it in the
    meantime."""

    effect = Effect.PARTIAL


class LeaseLostError(FlottaError):
    """The consumer no longer holds the job, so nothing was written. Another consumer may run it."""


class InternalError(FlottaError):
    """An internal error occurred in the cluster. Check its logs."""

    effect = Effect.UNKNOWN


class NotFoundError(FlottaError):
    """The admin service cannot find the requested node, shard, operation or other resource."""


class NotAllowedError(InvalidArgumentError):
    """The admin service denied access to this caller."""
