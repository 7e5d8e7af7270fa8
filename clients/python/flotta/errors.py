"""The errors of the client. Their classes say what the caller can conclude.

Every error except `OutcomeUnknownError` and `InternalError` promises that a write was not done. Calls that write in
several steps, such as `put_many` and `delete_range`, promise it only for the step that failed: earlier steps are done.
A missing key is no error: `get` and `delete` return None for it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from flotta.changes import Change


class FlottaError(Exception):
    """Base class of all errors of this client. `shard_id` is set if the answer named a shard."""

    def __init__(self, message: str, *, shard_id: str = "") -> None:
        super().__init__(message)
        self.shard_id = shard_id


class InvalidArgumentError(FlottaError):
    """The request cannot succeed as it is. The message says what to change."""


class PayloadTooLargeError(InvalidArgumentError):
    """A value, or the whole request, is larger than the cluster accepts."""


class OutOfRangeError(InvalidArgumentError):
    """Some of the bytes to read are beyond the end of a region."""


class NoTableError(FlottaError):
    """There is no table with that name."""


class AlreadyExistsError(FlottaError):
    """A key exists although `if_absent` was set, or a new table has the name of another one."""


class VersionMismatchError(FlottaError):
    """The key does not have the version that `if_version` demands. If there is no such key, only a put raises this: a
    delete returns None."""


class DecodeError(FlottaError):
    """The stored value of `key` does not fit the type of the table. From a watch, `change` has the change in bytes, and
    the watch continues after it."""

    def __init__(self, message: str, *, key: bytes = b"") -> None:
        super().__init__(message)
        self.key = key
        self.change: Change | None = None


class PermissionDeniedError(FlottaError):
    """The token is wrong or missing, or its credential does not allow this."""


class PreconditionFailedError(FlottaError):
    """The cluster or the data are not in the state that the request needs, or a called function has failed. The message
    says why."""


class RateLimitedError(FlottaError):
    """The cluster is overloaded, or a limit of the credential is reached. Try again after `retry_after_ms`."""

    def __init__(self, message: str, *, shard_id: str = "", retry_after_ms: int = 0) -> None:
        super().__init__(message, shard_id=shard_id)
        self.retry_after_ms = retry_after_ms


class CompactedError(FlottaError):
    """A watch cannot go on where it was, because the cluster cannot tell all changes since. Read the rows anew:
    `watch(present=True)`."""


class UnavailableError(FlottaError):
    """Nothing was done within the timeout. The same call may succeed later, unless the client or watch is closed."""


class CertificateError(UnavailableError):
    """No connection can be made, because a certificate has expired or is not valid yet. The message names it."""


class OutcomeUnknownError(FlottaError):
    """No answer came in time. A write may have been done, or may still be done. A read was just not answered."""


class LockTimeoutError(FlottaError):
    """`lock` did not get the lock in time, so its block did not run."""


class LockLostError(FlottaError):
    """The block of `lock` has run, but the lock was lost before its end. Another client may have held it meanwhile."""


class InternalError(FlottaError):
    """Something in the cluster is broken. Its logs say more."""


class NotFoundError(FlottaError):
    """The admin service does not know what the request names, such as a node, shard or operation."""


class NotAllowedError(InvalidArgumentError):
    """The admin service refuses this caller."""
