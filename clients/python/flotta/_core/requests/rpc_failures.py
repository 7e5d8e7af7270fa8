"""Explains failed gRPC calls."""

from __future__ import annotations

import re
from typing import NoReturn

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import Unfinished
from flotta_cluster.requests.request_limits import VALUE_BYTES_MAX
from flotta_runtime import library_errors
from flotta_runtime.tls.process_tls import Tls, tls_hint

from flotta import errors
from flotta._core.error_fields import with_info
from flotta.transport.status import Code, RpcError

ADVICE = "if `flotta status` shows no fault, the cluster or this client is overloaded"  # after a timeout
LOST = (Code.UNAVAILABLE, Code.CANCELLED)  # the connection, or the server calls itself unavailable: a retry may succeed
UNANSWERED = (*LOST, Code.DEADLINE_EXCEEDED)  # another server may answer
_PERHAPS_PASSING = (Code.PERMISSION_DENIED, Code.UNAUTHENTICATED, Code.INTERNAL, Code.UNKNOWN)
_PROVE_NOTHING = (Code.PERMISSION_DENIED, Code.UNAUTHENTICATED, Code.RESOURCE_EXHAUSTED, Code.UNIMPLEMENTED)
"""Refusals of a gateway that say nothing about an earlier attempt. With most others, the cluster has looked at the
request, and it recognises retries."""
_ARGUMENTS = {"items": "operations", "num_shards": "shards", "replication_factor": "replicas", "table": "name"}
_FIELD = re.compile(rf"^({'|'.join(_ARGUMENTS)})\b")
"""Names of fields in the cluster's messages, which are replaced by the names of this client's arguments."""
_PLAIN = {
    library_errors.speaks_http1: "what listens there speaks HTTP/1, as the admin service does; name the port of "
    "a gateway",
    library_errors.is_for_other_name: "its certificate is for another name; use an address that the certificate has, "
    "or set tls_server_name to a name in it",
    library_errors.is_untrusted: "no CA in tls_ca_file signed its certificate (CERTIFICATE_VERIFY_FAILED); use "
    "the CA file of this cluster, in a URL as ?ca=FILE",
    library_errors.is_plaintext_peer: "it does not use TLS; leave out tls_ca_file, or begin the URL with flotta://",
}
"""Tests of the reason why a connection failed, and what it means."""
_REFUSED: dict[Code, type[errors.FlottaError]] = {
    Code.INVALID_ARGUMENT: errors.InvalidArgumentError,
    Code.OUT_OF_RANGE: errors.OutOfRangeError,
    Code.NOT_FOUND: errors.NoTableError,
    Code.ALREADY_EXISTS: errors.AlreadyExistsError,
    Code.FAILED_PRECONDITION: errors.PreconditionFailedError,
    Code.UNAUTHENTICATED: errors.PermissionDeniedError,
    Code.PERMISSION_DENIED: errors.PermissionDeniedError,
}
"""The SDK's responses about keys have a status field, so its NOT_FOUND is always about a table. In Primatomic's client
NOT_FOUND is about a key, lock or region, and `primatomic_errors` translates it."""


def unreachable_error(
    address: str, reason: str, certificate: str, in_doubt: bool, tls: Tls | None
) -> errors.FlottaError:
    """The error when no gateway was reached; `address` was tried last. `certificate`: the certificate problem
    that is the reason; empty if none is known. `in_doubt`: an earlier attempt was sent."""
    reason = next((plain for matches, plain in _PLAIN.items() if matches(reason)), reason)
    hint = tls_hint(tls, reason)
    if hint and tls is None:
        hint += "; a URL for TLS begins with flottas://"
    message = f"no gateway can be reached at {address}: {certificate or reason + hint}"
    if in_doubt:
        return errors.OutcomeUnknownError(f"an earlier attempt may have been carried out; {message}")
    return errors.CertificateError(message) if certificate else errors.UnavailableError(message)


def is_refusal(error: RpcError) -> bool:
    """Whether a gateway has answered that it cannot serve the request now. A lost connection has the same code,
    but no name of an error."""
    name = error.trailers.get("x-flotta-error", "")
    return error.code is Code.UNAVAILABLE and name not in ("", Unfinished.name)


def _failed_call(error: BaseException) -> RpcError | None:
    """The failed gRPC call behind an error, if there is one."""
    cause = error.__cause__
    while cause is not None and not isinstance(cause, RpcError):
        cause = cause.__cause__
    return cause


def error_name(error: BaseException) -> str:
    """The name that a gateway gave to the failure behind an error; empty if it gave none."""
    call = _failed_call(error)
    return "" if call is None else call.trailers.get("x-flotta-error", "")


def is_late_answer(error: BaseException) -> bool:
    """Whether a gateway was sent the request, and the call timed out while it waited for the answer."""
    call = _failed_call(error)
    return call is not None and call.was_sent and call.code is Code.DEADLINE_EXCEEDED


def is_overload(error: RpcError) -> bool:
    """Whether the gateway did nothing, because it is overloaded or a limit of the credential is reached."""
    return error.code is Code.RESOURCE_EXHAUSTED and not library_errors.is_oversize(error.details)


def raise_transport(
    error: RpcError,
    address: str,
    *,
    later: str = "",
    in_doubt: bool = False,
    changes: bool = False,
    is_read: bool = False,
) -> NoReturn:
    """Raise the error for a call that was sent to the gateway at `address` and failed.

    `later`: the feature that the call is about, if a server may lack it (`Method.feature`). `in_doubt`: an earlier
    attempt may have been carried out. `changes`: the call may change more than keys, so a refusal is not taken as proof
    that nothing has changed. `is_read`: the call changes nothing.
    """
    code = error.code
    details = error.details
    info = ErrorInfo.of_trailers(error.trailers.get)
    if in_doubt and code in _PROVE_NOTHING:
        raise errors.OutcomeUnknownError(
            f"an earlier attempt may have been carried out; the gateway at {address} refused the retry: {details}"
        ) from error
    if code is Code.RESOURCE_EXHAUSTED and library_errors.is_oversize(details):
        if sizes := library_errors.oversize_bytes(details):
            size, limit = sizes
            details = f"it is {size} bytes long; the limit is {limit}, and that of each value {VALUE_BYTES_MAX}"
        raise errors.PayloadTooLargeError(
            f"the request is too large: {details}", reason=ErrorReason.REQUEST_TOO_LARGE
        ) from error
    if code is Code.RESOURCE_EXHAUSTED:
        raise errors.RateLimitedError(details, reason=info.reason) from error
    if code is Code.DEADLINE_EXCEEDED and library_errors.is_own_deadline(details):
        details = f"the call timed out; {ADVICE}"
    if is_refusal(error) and not in_doubt and not changes:
        raise errors.UnavailableError(
            f"the gateway at {address} cannot serve this now: {details}", reason=info.reason
        ) from error
    if code in UNANSWERED:
        unanswered = errors.UnansweredReadError if is_read else errors.OutcomeUnknownError
        raise unanswered(f"no answer from the gateway at {address}: {details}") from error
    if code in _REFUSED:
        too_large = error.trailers.get("x-flotta-error", "") == "PAYLOAD_TOO_LARGE"
        kind = errors.PayloadTooLargeError if too_large else _REFUSED[code]
        raise with_info(kind(_with_argument_name(details, code)), info) from error
    if code is Code.UNIMPLEMENTED and later:
        raise errors.InvalidArgumentError(
            f"the gateway at {address} does not support {later}; upgrade it", reason=ErrorReason.UPGRADE_REQUIRED
        ) from error
    if code is Code.UNIMPLEMENTED:
        raise errors.InvalidArgumentError(f"what listens at {address} is not a Flotta gateway: {details}") from error
    raise errors.InternalError(f"the gateway at {address} answered {code.name}: {details}") from error


def _with_argument_name(details: str, code: Code) -> str:
    """A refusal that begins with the name of this client's argument, and not with that of the request's field."""
    if code is not Code.INVALID_ARGUMENT and details.startswith("table "):  # as in "table x is read-only"
        return details
    return _FIELD.sub(lambda match: _ARGUMENTS[match[1]], details)


def transient_watch_error(error: RpcError, address: str, *, has_answered: bool) -> errors.FlottaError:
    """Why a watch ended at the gateway at `address`, if it can resume. Otherwise raise the error.

    `has_answered`: the gateway had accepted the watch. Then another attempt is worth it also if the token was refused,
    which may have expired since, or if a proxy between them has cut the connection.
    """
    code = error.code
    details = error.details
    if code is Code.OUT_OF_RANGE:
        raise errors.CompactedError(details) from error
    if is_overload(error):
        return errors.RateLimitedError(details)
    if code in UNANSWERED or code is Code.OK or (has_answered and code in _PERHAPS_PASSING):
        return errors.UnavailableError(f"the gateway at {address} ended the watch: {details}")
    raise_transport(error, address, later="watches")
