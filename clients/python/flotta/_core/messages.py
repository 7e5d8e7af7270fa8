"""Converts the caller's operations into gateway messages, and responses into results and errors.

This runs for every call, so fields are assigned in place. Protobuf's keyword arguments cost twice as much, and
serialise and parse a nested message to copy it.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import duplicate_index
from flotta_cluster.requests.request_limits import TTL_MS_MAX, UNSUPPORTED_TTL_MS
from flotta_proto.flotta import kv_pb2
from flotta_proto.flotta.kv_pb2 import ScanRequest
from flotta_proto.kvdb import gateway_pb2 as pb

from flotta import errors
from flotta._core import arguments
from flotta._core.entry_drafts import entry_in
from flotta._core.error_fields import with_info
from flotta._core.expiry import Expiry, expiry_of
from flotta._core.key_ranges import checked_limit
from flotta._core.request_ids import WriteIds
from flotta._core.tracing import add_trace
from flotta._core.values import Values
from flotta.models import Consistency, Data, Delete, Duration, Entry, Get, Guarantee, Put
from flotta.models import Request as Operation

PAGE_ROWS = 1_000
PAGE_ROWS_MAX = 10_000  # what a gateway takes unless it is set otherwise
Request = pb.GetRequest | pb.PutRequest | pb.DeleteRequest
Response = pb.GetResponse | pb.PutResponse | pb.DeleteResponse

GUARANTEES = {guarantee.value: guarantee for guarantee in Guarantee}
_OK = pb.Status.OK
_NOT_FOUND = pb.Status.NOT_FOUND
_STRONG = Consistency.STRONG
_EVENTUAL = Consistency.EVENTUAL
_STRONG_READ = pb.ReadOptions(consistency=pb.STRONG)
_STRONG_GET = pb.GetRequest(options=_STRONG_READ).SerializeToString()
_EVENTUAL_GET = pb.GetRequest(options=pb.ReadOptions(consistency=pb.EVENTUAL)).SerializeToString()
_STRONG_SCAN = ScanRequest(options=_STRONG_READ).SerializeToString()
_parse_get = pb.GetRequest.FromString
_parse_scan = ScanRequest.FromString
_ARGUMENTS = {
    "if_not_exists": "if_absent",
    "if_version_equals": "if_version",
    "ttl_ms": "ttl_ms",
    "expire_at_ms": "expire_at",
    "max_staleness_ms": "max_staleness_ms",
    "request_id": "request_id",
    "page_token": "token",
}
_OPTIONS = re.compile(rf"\b(?:options\.|ctx\.)?({'|'.join(_ARGUMENTS)})\b")
"""Names of fields in the cluster's messages, which are replaced by the names of this client's arguments."""
ERRORS: dict[int, type[errors.FlottaError]] = {
    pb.Status.INVALID_ARGUMENT: errors.InvalidArgumentError,
    pb.Status.ALREADY_EXISTS: errors.AlreadyExistsError,
    pb.Status.VERSION_MISMATCH: errors.VersionMismatchError,
    pb.Status.PRECONDITION_FAILED: errors.PreconditionFailedError,
    pb.Status.PAYLOAD_TOO_LARGE: errors.PayloadTooLargeError,
    pb.Status.UNAVAILABLE: errors.UnavailableError,
    pb.Status.NOT_LEADER: errors.UnavailableError,
    pb.Status.SHARD_MOVED: errors.UnavailableError,
    pb.Status.TIMEOUT: errors.OutcomeUnknownError,
    pb.Status.NO_TABLE: errors.NoTableError,
    pb.Status.PERMISSION_DENIED: errors.PermissionDeniedError,
}


def request_of(operation: Operation, ids: WriteIds | None) -> Request:
    """The message for an operation. With `ids`, a write without a request id gets one."""
    if isinstance(operation, Get):
        return get_request(operation.key, operation.consistency, operation.max_staleness_ms, operation.head_only)
    if isinstance(put := operation, Put):
        expiry = expiry_of(put.ttl_ms, put.expire_at, put.keep_expiry, put.persist)
        return put_request(put.key, put.value, expiry, put.if_version, put.if_absent, put.request_id, ids)
    if not isinstance(operation, Delete):
        raise errors.InvalidArgumentError(
            f"a request is of type {type(operation).__name__}; it must be Get, Put or Delete"
        )
    key = arguments.data("key", operation.key)
    version = arguments.version(operation.if_version)
    if version == 0:
        # Deleting a missing key changes nothing, so a read is enough to check whether the condition holds.
        return pb.GetRequest(key=key, head_only=True, options=_STRONG_READ)
    delete = pb.DeleteRequest(key=key)
    _write_options(delete, version, operation.request_id, ids)
    return delete


def put_request(
    key: Data,
    value: object,
    expiry: Expiry,
    version: int | None,
    if_absent: bool,
    own_id: str,
    ids: WriteIds | None,
) -> pb.PutRequest:
    put = pb.PutRequest()
    put.key = arguments.data("key", key)
    if version is not None:
        version = arguments.version(version)
    options = _write_options(put, version, own_id, ids)
    expiry.set_options(options)
    if if_absent or version == 0:
        options.if_not_exists = True
    put.value = arguments.value(value)
    return put


def get_request(
    key: Data,
    consistency: Consistency = Consistency.STRONG,
    max_staleness_ms: Duration | None = None,
    head_only: bool = False,
) -> pb.GetRequest:
    is_eventual = consistency is _EVENTUAL
    request = _parse_get(_EVENTUAL_GET if is_eventual else _STRONG_GET)
    request.key = arguments.data("key", key)
    if head_only:
        request.head_only = True
    if not (is_eventual or consistency is _STRONG) or max_staleness_ms is not None:
        set_reading(request.options, consistency, max_staleness_ms)
    add_trace(request)
    return request


def _write_options(
    request: pb.PutRequest | pb.DeleteRequest, version: int | None, own_id: str, ids: WriteIds | None
) -> pb.WriteOptions:
    """Set the request id and the condition of a write. Returns its options."""
    request_id = "" if own_id == "" else arguments.text("request_id", own_id)
    if not request_id and ids is not None:
        request_id = ids.new()
    request.ctx.request_id = request_id
    add_trace(request)
    options = request.options
    options.require_idempotency = bool(request_id)
    if version:
        options.if_version_equals = version
    return options


def requests_of(operations: Iterable[Operation], ids: WriteIds | None) -> list[Request]:
    """The messages of a batch. InvalidArgumentError says which operation is wrong."""
    requests: list[Request] = []
    for position, operation in enumerate(operations):
        try:
            requests.append(request_of(operation, ids))
        except errors.InvalidArgumentError as error:
            raise type(error)(f"operations[{position}]: {error}", reason=error.reason) from error
    return requests


def set_reading(options: pb.ReadOptions, consistency: Consistency, max_staleness_ms: Duration | None) -> None:
    is_weak = arguments.consistency(consistency) is _EVENTUAL
    options.consistency = pb.EVENTUAL if is_weak else pb.STRONG
    if staleness_ms := arguments.max_staleness_ms(max_staleness_ms):
        options.max_staleness_ms = staleness_ms


def answer_to(operation: Operation, response: Response) -> Response:
    """The response that fits the caller's operation. `request_of` replaces `if_version=0`: a put has `if_not_exists`
    instead, and a delete becomes a read. Example: if the key exists, the put is answered with ALREADY_EXISTS, and the
    caller gets VERSION_MISMATCH."""
    if isinstance(operation, Get) or operation.if_version != 0:
        return response
    status = response.status
    if isinstance(response, pb.GetResponse):
        if status.code == _OK:
            message = f"if_version is 0, but the key has version {response.kv.version}"
            status = pb.Status(code=pb.Status.VERSION_MISMATCH, message=message, shard_id=status.shard_id)
        return pb.DeleteResponse(status=status)
    if status.code == pb.Status.ALREADY_EXISTS and isinstance(operation, Put) and not operation.if_absent:
        status.code = pb.Status.VERSION_MISMATCH
        status.message = "if_version is 0, but the key exists"
    return response


def response_of(result: kv_pb2.BatchResult) -> Response:
    name = result.WhichOneof("response")
    if name is None:
        raise errors.InternalError("the gateway returned an empty response for a batch item")
    response: Response = getattr(result, name)
    return response


def entry_of(response: pb.GetResponse, values: Values | None = None) -> Entry[Any] | None:
    """The entry that a get found; None if there is none."""
    status = response.status
    if (code := status.code) != _OK:
        if code == _NOT_FOUND:
            return None
        raise_unless_read(status)
    guarantee = GUARANTEES.get(response.guarantee) or Guarantee.UNKNOWN
    return entry_in(response.kv, values, guarantee, status.shard_id, response.revision)


def version_of(response: pb.PutResponse | pb.DeleteResponse) -> int | None:
    """The version that a write made; None if there was no key to delete."""
    status = response.status
    if status.code != _OK:
        if isinstance(response, pb.DeleteResponse) and status.code == _NOT_FOUND:
            return None
        raise_unless_ok(status)
    return response.version


def raise_unless_read(status: pb.Status) -> None:
    """Like `raise_unless_ok`, for a request that changes nothing."""
    if status.code == _OK:
        return
    if status.code == pb.Status.TIMEOUT:
        raise errors.UnansweredReadError(status.message or "the read timed out", shard_id=status.shard_id)
    raise_unless_ok(status)


def raise_unless_ok(status: pb.Status, table: str = "") -> None:
    """Raise the error for a status. `table` is for the refusal of an add, which names its own only across shards."""
    code = status.code
    if code == _OK:
        return
    if code == pb.Status.RATE_LIMITED:
        raise errors.RateLimitedError(
            status.message, shard_id=status.shard_id, retry_after_ms=status.retry_after_ms, reason=status.info.reason
        )
    if status.info.size == UNSUPPORTED_TTL_MS and status.info.limit == TTL_MS_MAX:
        text = "expire_at and keep_expiry need a later release: upgrade the cluster, then run `flotta upgrade finish`"
        raise errors.UpgradeRequiredError(text, shard_id=status.shard_id)
    if index := duplicate_index(status):
        raise errors.DuplicateError(status.message, shard_id=status.shard_id, index=index)
    message = _with_argument_names(status.message) or pb.Status.Code.Name(code)
    info = ErrorInfo.of_message(status.info)
    table = info.table or table
    if info.key and table:
        message = f"{message} (table {table})"
    if info.reason == ErrorReason.OUT_OF_BOUNDS:
        raise errors.BoundError(message, shard_id=status.shard_id, table=table, key=info.key, value=int(info.value))
    error = ERRORS.get(code, errors.InternalError)(message, shard_id=status.shard_id)
    raise with_info(error, info)


def _with_argument_names(message: str) -> str:
    return _OPTIONS.sub(lambda match: _ARGUMENTS[match[1]], message)


def scan_request(
    prefix: bytes,
    start: bytes,
    end: bytes,
    *,
    reverse: bool = False,
    consistency: Consistency = Consistency.STRONG,
    max_staleness_ms: Duration | None = None,
) -> ScanRequest:
    """An empty bound sets none. A caller's bounds come from `checked_range`."""
    request = _parse_scan(_STRONG_SCAN)
    if prefix:
        request.prefix = prefix
    if start:
        request.start = start
    if end:
        request.end = end
    if reverse:
        request.reverse = arguments.flag("reverse", reverse)
    add_trace(request)
    if consistency is not _STRONG or max_staleness_ms is not None:
        set_reading(request.options, consistency, max_staleness_ms)
    return request


def page_token(token: bytes | str | None) -> bytes:
    """The bytes of a `Page.token` or `Page.token_text`; empty for None, which stands for the first page."""
    if token is None:
        return b""
    given = arguments.data("token", token)
    if not given:
        raise errors.InvalidArgumentError(
            "token is empty, as on a scan's last page, so there is nothing to resume. To start from the first page, "
            "pass None"
        )
    if not isinstance(token, str):
        return given
    with suppress(ValueError):
        if data := base64.b64decode(token + "=" * (-len(token) % 4), altchars=b"-_", validate=True):
            return data
    raise errors.InvalidArgumentError("token is corrupt: it must be the token_text of a page")


def sizes(limit: int | None, page_size: int | None) -> tuple[int, int]:
    return (
        checked_limit(limit),
        arguments.count(
            "page_size", 0 if page_size is None else page_size, PAGE_ROWS_MAX, "to leave it to the gateway"
        ),
    )


def checked_offset(offset: int | None) -> int:
    return arguments.count("offset", 0 if offset is None else offset, arguments.UINT64_MAX, "to skip no rows")
