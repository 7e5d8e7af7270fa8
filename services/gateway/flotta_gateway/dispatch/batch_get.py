"""KvDB's `BatchGet`, for the requests that the native router leaves to Python.

Invariants: a request is refused as a whole only before any key is read. The response has one result for each key, in
order, and at most `BATCH_GET_BYTES_MAX`. From the first result that does not fit, all are RESPONSE_BUDGET_EXHAUSTED.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import InvalidArgument, PayloadTooLarge
from flotta_cluster.requests.request_checks import RequestLimits, check_batch
from flotta_cluster.requests.request_limits import BATCH_GET_BYTES_MAX, KEY_BYTES_MAX
from flotta_proto.flotta.storage_pb2 import GET
from flotta_proto.kvdb import gateway_pb2 as pb
from flotta_runtime.checks.requests import node_request_of

from flotta_gateway.dispatch.call import Respond
from flotta_gateway.dispatch.kv_call import KvCall
from flotta_gateway.settings import GatewaySettings

_DONE: Final = pb.BatchGetResponse(status=pb.Status(code=pb.Status.OK)).SerializeToString()


def batch_get_calls(
    request: pb.BatchGetRequest, size: int, deadline_ms: float, settings: GatewaySettings, done: Respond
) -> list[KvCall]:
    """One call for each key. Raises InvalidArgument or PayloadTooLarge for a request that is refused."""
    keys = list(request.keys)
    _check_keys(keys, size, settings)
    gets = [
        pb.GetRequest(ctx=request.ctx, key=key, options=request.options, head_only=request.head_only) for key in keys
    ]
    node_request_of(GET, gets[0], RequestLimits())  # checks the context and the options, which all keys share
    results = _Results(keys, done)
    return [KvCall(GET, get, deadline_ms, partial(results.put, position)) for position, get in enumerate(gets)]


def _check_keys(keys: Sequence[bytes], size: int, settings: GatewaySettings) -> None:
    if not keys:
        raise InvalidArgument("keys must not be empty")
    try:
        check_batch("keys", len(keys), size, settings.batch_items_max, settings.batch_bytes_max)
    except InvalidArgument as error:  # KvDB has one code for all limits
        raise PayloadTooLarge(error.message, error.info) from None
    for position, key in enumerate(keys):
        if not key:
            raise InvalidArgument(f"keys[{position}] must not be empty")
        if len(key) > KEY_BYTES_MAX:
            info = ErrorInfo(ErrorReason.TOO_LONG, f"keys[{position}]", len(key), KEY_BYTES_MAX)
            raise PayloadTooLarge(f"{info.field} has {len(key)} bytes; the limit is {KEY_BYTES_MAX}", info)


def _encoded(result: pb.BatchGetResult) -> bytes:
    """The result as a part of the response. Concatenated messages merge."""
    return pb.BatchGetResponse(results=[result]).SerializeToString()


def _exhausted(key: bytes) -> bytes:
    status = pb.Status(code=pb.Status.PAYLOAD_TOO_LARGE)
    return _encoded(pb.BatchGetResult(key=key, status=status, outcome=pb.RESPONSE_BUDGET_EXHAUSTED))


class _Results:
    """The response so far, which never exceeds the budget. `done` takes it, serialised, after the last result."""

    def __init__(self, keys: Sequence[bytes], done: Respond) -> None:
        self._keys = keys
        self._done = done
        self._parts = [_exhausted(key) for key in keys]  # no result is shorter
        self._bytes = len(_DONE) + sum(map(len, self._parts))
        self._end = len(keys)  # results from here on do not fit
        self._left = len(keys)
        if self._bytes > BATCH_GET_BYTES_MAX:
            info = ErrorInfo(ErrorReason.REQUEST_TOO_LARGE, "keys", self._bytes, BATCH_GET_BYTES_MAX)
            text = f"keys need {self._bytes} bytes of the response; the limit is {BATCH_GET_BYTES_MAX}"
            raise PayloadTooLarge(text, info)

    def put(self, position: int, response: bytes) -> None:
        if position < self._end:
            self._replace(position, self._result(position, pb.GetResponse.FromString(response)))
        while self._bytes > BATCH_GET_BYTES_MAX:
            self._end -= 1
            self._replace(self._end, _exhausted(self._keys[self._end]))
        self._left -= 1
        if not self._left:
            self._done(b"".join((_DONE, *self._parts)))

    def _result(self, position: int, response: pb.GetResponse) -> bytes:
        result = pb.BatchGetResult(
            key=self._keys[position],
            status=response.status,
            kv=response.kv if response.HasField("kv") else None,
            applied_version=response.applied_version,
            outcome=pb.DEADLINE_EXCEEDED if response.status.code == pb.Status.TIMEOUT else pb.COMPLETED,
        )
        return _encoded(result)

    def _replace(self, position: int, part: bytes) -> None:
        self._bytes += len(part) - len(self._parts[position])
        self._parts[position] = part
