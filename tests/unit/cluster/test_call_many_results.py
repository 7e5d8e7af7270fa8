"""The results of many calls share one response, which is never larger than a message may be."""

from __future__ import annotations

import pytest
from flotta_cluster.requests.call_many_results import SMALL_BYTES, CallManyResults
from flotta_cluster.requests.request_limits import MESSAGE_BYTES_MAX
from flotta_proto.flotta.txn_pb2 import CallManyResponse, CallResponse, Value
from flotta_proto.kvdb.gateway_pb2 import Status


def response_of(size: int) -> bytes:
    """A serialised response of exactly this size."""
    for text in range(size - 14, size):
        found = CallResponse(status=Status(code=Status.OK, message="x" * text)).SerializeToString()
        if len(found) == size:
            return found
    raise ValueError(size)


@pytest.mark.parametrize("size", [SMALL_BYTES, SMALL_BYTES + 1, 20_000, 2 << 20])
def test_a_full_response_is_not_too_large(size: int) -> None:
    count = MESSAGE_BYTES_MAX // size + 1
    results, response = CallManyResults(count), response_of(size)
    for place in range(count):
        results.put(place, response)
    message = results.message()
    assert results.left == 0 and len(message) <= MESSAGE_BYTES_MAX
    codes = [one.status.code for one in CallManyResponse.FromString(message).results]
    assert len(codes) == count and Status.PAYLOAD_TOO_LARGE in codes


def test_truncated_error_still_reports_that_the_call_failed() -> None:
    results = CallManyResults(3)
    results.put(0, response_of(MESSAGE_BYTES_MAX - 2 * SMALL_BYTES - 5))  # all but the room that others have reserved
    text = "sell raised ValueError: " + "売り切れ" * 125
    refusal = CallResponse(status=Status(code=Status.PRECONDITION_FAILED, message=text), decided=True, time_ms=1 << 40)
    results.put(1, refusal.SerializeToString())
    results.put(2, CallResponse(status=Status(code=Status.OK), result=Value(text=text)).SerializeToString())
    message = results.message()
    _, refused, done = CallManyResponse.FromString(message).results
    assert len(message) <= MESSAGE_BYTES_MAX and done.status.code == Status.PAYLOAD_TOO_LARGE
    assert (refused.status.code, refused.decided, refused.time_ms) == (Status.PRECONDITION_FAILED, True, 1 << 40)
    kept, end = refused.status.message[:-1], refused.status.message[-1]
    assert text.startswith(kept) and end == "…" and len(kept.encode()) > 900


def test_results_that_fit_are_complete() -> None:
    results = CallManyResults(2)
    for place in range(2):
        results.put(place, response_of(5 << 20))
    assert len(results.message()) > 10 << 20
