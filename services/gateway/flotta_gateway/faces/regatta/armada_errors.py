"""Codes and texts of errors, as clients of Armada and Regatta know them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from flotta_cluster import errors, retry
from flotta_cluster.errors import KvCode

from flotta_gateway.core.mirror_failures import without_source
from flotta_gateway.dispatch.attempt_failures import SOURCE
from flotta_gateway.dispatch.node_call import RequestFailed

NO_TABLE: Final = "table not found"
BUSY: Final = "system is too busy try again later"
TIMEOUT: Final = "timeout"
NOT_READY: Final = "request dropped as the shard is not ready"
LONG_KEY: Final = "key length exceeded max allowed value"
LONG_VALUE: Final = "value length exceeded max allowed value"
OF_LEADERS: Final = "method {} not implemented for follower"
LONG_ANSWER: Final = "the answer to the transaction would be too large (over 4 MiB): get fewer rows, or get them alone"


class Busy(errors.Unavailable):
    """The request was refused for now, because of a limit."""


# Code → class and text of the error. An empty text keeps the failure's own. Other codes are FAILED_PRECONDITION.
_ERRORS: Final[dict[KvCode, tuple[type[errors.ServiceError], str]]] = {
    KvCode.NO_TABLE: (errors.NotFound, NO_TABLE),
    KvCode.TIMEOUT: (errors.Unavailable, TIMEOUT),
    KvCode.RATE_LIMITED: (Busy, BUSY),
    KvCode.NOT_LEADER: (errors.Unavailable, NOT_READY),
    KvCode.SHARD_MOVED: (errors.Unavailable, NOT_READY),
    KvCode.UNAVAILABLE: (errors.Unavailable, ""),
    KvCode.INVALID_ARGUMENT: (errors.InvalidArgument, ""),
    KvCode.PAYLOAD_TOO_LARGE: (errors.PreconditionFailed, LONG_VALUE),
    KvCode.PERMISSION_DENIED: (errors.PermissionDenied, ""),
}


class Unimplemented(errors.ServiceError):
    """Flotta does not serve this request."""

    grpc_code = "UNIMPLEMENTED"
    name = "UNIMPLEMENTED"


class UnknownError(errors.ServiceError):
    """An error to which Armada's servers give no code."""

    grpc_code = "UNKNOWN"
    name = "UNKNOWN"


def from_failure(failure: retry.Failure) -> errors.ServiceError:
    """The error for a request that was refused or not answered."""
    kind, text = _ERRORS.get(failure.code, (errors.PreconditionFailed, ""))
    error = kind(text or without_source(failure.message))
    return kind(_of_leader(error)) if failure.address == SOURCE else error


@contextmanager
def leader_errors(*, are_passed_on: bool) -> Iterator[None]:
    """Armada's followers do not check writes, and pass on the errors of their leader. Errors of the checks here get the
    same text if `are_passed_on` is set."""
    try:
        yield
    except (errors.InvalidArgument, errors.PreconditionFailed, errors.NotFound, Unimplemented) as error:
        if not are_passed_on:
            raise
        raise type(error)(_of_leader(error)) from error


def _of_leader(error: errors.ServiceError) -> str:
    """What a client of Armada's followers reads about an error of their leader."""
    code = "".join(part.capitalize() for part in error.grpc_code.split("_"))
    return f"leader error: rpc error: code = {code} desc = {error.message}"


@contextmanager
def armada_errors() -> Iterator[None]:
    """Give the codes and texts that Armada's clients know to failures of nodes, unknown tables, timeouts and rate
    limits. Other errors stay as they are."""
    try:
        yield
    except RequestFailed as failed:
        raise from_failure(failed.failure) from failed
    except errors.Unfinished:
        raise  # its text says what is not finished, and its code is the one for a timeout
    except (errors.NoTable, errors.Timeout, errors.RateLimited) as error:
        raise from_failure(retry.failure_of_error(error)) from error
