"""Reasons and effects survive each way on which an error travels."""

import pickle

import flotta
import grpc.aio
import pytest
from flotta_cluster import errors, grpc_errors, retry
from flotta_cluster.error_info import NO_INFO, Effect, ErrorInfo, ErrorReason

INFO = ErrorInfo(ErrorReason.VALUE_TOO_LARGE, "items[3].value", 31, 30)


def over_grpc(error: errors.ServiceError) -> errors.ServiceError:
    trailers = grpc.aio.Metadata(*grpc_errors.trailers(error))
    code = grpc_errors.grpc_code(error)
    return grpc_errors.from_rpc_error(grpc.aio.AioRpcError(code, grpc.aio.Metadata(), trailers, error.message))


def test_reasons_are_sent_as_their_names():
    assert [reason.value for reason in ErrorReason] == list(ErrorReason.__members__)


@pytest.mark.parametrize(
    ("kind", "effect"),
    [
        (errors.PayloadTooLarge, Effect.NONE),
        (errors.PreconditionFailed, Effect.NONE),
        (errors.Unavailable, Effect.NONE),
        (errors.Unfinished, Effect.PARTIAL),
        (errors.Timeout, Effect.UNKNOWN),
        (errors.ConnectionLost, Effect.UNKNOWN),
        (errors.UnexpectedError, Effect.UNKNOWN),
    ],
)
def test_grpc_keeps_the_info_and_the_effect(kind, effect):
    received = over_grpc(kind("text", INFO))
    assert (received.info, received.effect) == (INFO, effect)


def test_reason_of_a_later_release_is_passed_on():
    status = retry.status_of(retry.failure_of_error(errors.InvalidArgument("text", ErrorInfo("NEW_REASON"))))
    assert ErrorInfo.of_message(status.info) == ErrorInfo("NEW_REASON")


def test_error_without_info_sends_none():
    error = errors.NotFound("text")
    assert grpc_errors.trailers(error) == ()
    assert not retry.status_of(retry.failure_of_error(error)).HasField("info")


def test_field_that_is_no_valid_trailer_is_left_out():
    assert over_grpc(errors.InvalidArgument("text", ErrorInfo("R", "größe\n"))).info == ErrorInfo("R")


@pytest.mark.parametrize("size", ["-1", "1.5", "9" * 5_000])
def test_malformed_size_counts_as_unknown(size):
    assert ErrorInfo.of_trailers({"x-flotta-size": size}.get) == NO_INFO


def test_refusal_after_an_attempt_in_doubt_loses_its_reason():
    refusal = retry.failure_of_error(errors.PayloadTooLarge("text", INFO))
    answer = retry.final_answer(retry.AttemptHistory(in_doubt=True), refusal).failure
    assert (answer.code, answer.info) == (errors.KvCode.TIMEOUT, NO_INFO)


@pytest.mark.parametrize(
    ("kind", "effect"),
    [
        (flotta.UnavailableError, Effect.NONE),
        (flotta.UnansweredReadError, Effect.NONE),
        (flotta.OutcomeUnknownError, Effect.UNKNOWN),
        (flotta.InternalError, Effect.UNKNOWN),
        (flotta.LockLostError, Effect.PARTIAL),
    ],
)
def test_sdk_error_keeps_its_fields_in_a_pickle(kind, effect):
    copy = pickle.loads(pickle.dumps(kind("text", reason=ErrorReason.DISK_FULL)))
    assert (copy.reason, copy.effect) == (ErrorReason.DISK_FULL, effect)
