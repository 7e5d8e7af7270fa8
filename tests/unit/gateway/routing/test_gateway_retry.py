"""Retries are safe, bounded, and never start after the deadline."""

from __future__ import annotations

from random import Random

import pytest
from flotta_cluster import retry
from flotta_cluster.errors import KvCode
from flotta_cluster.retry import NO_ATTEMPTS, AttemptHistory, Failure, Fate, FinalAnswer, Resend, decide, out_of_time
from flotta_gateway.dispatch.kv_call import KvCall
from flotta_proto.flotta.storage_pb2 import PUT
from flotta_proto.kvdb import gateway_pb2 as gw
from flotta_proto.kvdb.gateway_pb2 import Status
from hypothesis import given
from hypothesis import strategies as st

from tests.harness.property_examples import examples, generated
from tests.harness.waiting import until
from tests.unit.gateway.gateway_support import Cluster

pytestmark = pytest.mark.slow

NODES = ("a:1", "b:1", "c:1")
CERTAIN = (KvCode.UNAVAILABLE, KvCode.NOT_LEADER, KvCode.SHARD_MOVED)
ERROR_CODES = [code for code in KvCode if code not in (KvCode.OK, KvCode.CODE_UNSPECIFIED)]
FINAL = (
    KvCode.INVALID_ARGUMENT,
    KvCode.NOT_FOUND,
    KvCode.ALREADY_EXISTS,
    KvCode.VERSION_MISMATCH,
    KvCode.PRECONDITION_FAILED,
    KvCode.RATE_LIMITED,
    KvCode.PAYLOAD_TOO_LARGE,
    KvCode.INTERNAL,
)


def random_failure(rng: Random) -> Failure:
    address = rng.choice(NODES)
    fate = rng.choice(list(Fate))
    if fate is Fate.NOT_SENT:
        return Failure(fate, KvCode.UNAVAILABLE, "refused", address)
    if fate is Fate.LOST:
        return Failure(fate, KvCode.TIMEOUT, "lost", address)
    code = rng.choice(ERROR_CODES)
    hint = rng.choice(("", *NODES))
    return Failure(fate, code, "said", address, "shard-1", hint, hint)


def stories(length: int) -> st.SearchStrategy[list[Failure]]:
    return generated(lambda rng: [random_failure(rng) for _ in range(length)])


def may_have_happened(failure: Failure) -> bool:
    return failure.code in (KvCode.TIMEOUT, KvCode.INTERNAL)


def step(
    history: AttemptHistory, failure: Failure, write: bool, dedup: bool, remaining_ms: float
) -> Resend | FinalAnswer:
    return decide(
        history,
        failure,
        write=write,
        deduplicated=dedup,
        alternatives=NODES,
        remaining_ms=remaining_ms,
        jitter=0.5,
    )


@examples(300)
@given(stories(30), st.floats(0, 6000))
def test_plain_write_in_doubt_is_never_retried(story: list[Failure], remaining_ms: float) -> None:
    history = NO_ATTEMPTS
    for failure in story:
        decision = step(history, failure, True, False, remaining_ms)
        if may_have_happened(failure):
            assert isinstance(decision, FinalAnswer)
            assert may_have_happened(decision.failure)
        if isinstance(decision, FinalAnswer):
            return
        history = decision.history
        assert not history.in_doubt


@examples(300)
@given(stories(30), st.floats(0, 6000))
def test_only_the_shard_resolves_a_deduplicated_write_in_doubt(story: list[Failure], remaining_ms: float) -> None:
    history = NO_ATTEMPTS
    doubt = False
    for failure in story:
        doubt = doubt or may_have_happened(failure)
        decision = step(history, failure, True, True, remaining_ms)
        if isinstance(decision, FinalAnswer):
            if doubt:
                assert decision.failure.code not in CERTAIN
                assert decision.failure.code is not KvCode.RATE_LIMITED
            return
        history = decision.history
        assert history.in_doubt is doubt


@given(generated(random_failure), st.booleans(), st.booleans(), st.floats(0, 6000), st.integers(0, retry.ATTEMPTS_MAX))
def test_backoff_grows_and_ends_before_the_deadline(
    failure: Failure, write: bool, dedup: bool, remaining_ms: float, attempts: int
) -> None:
    decision = step(AttemptHistory(attempts, pauses=attempts), failure, write, dedup, remaining_ms)
    if isinstance(decision, Resend):
        assert decision.history.attempts == attempts + 1
        assert decision.delay_ms < remaining_ms
        assert decision.delay_ms <= 1250


@pytest.mark.parametrize(
    ("timeout_ms", "in_doubt", "least_ms", "most_ms"),
    [
        (200, False, 4, 10),
        (1_000, False, 23, 50),
        (5_000, False, 115, 250),
        (60_000, False, 125, 250),
        (5_000, True, 0, 4),
    ],
)
def test_unsent_write_is_refused_in_time_for_its_client_to_hear_it(timeout_ms, in_doubt, least_ms, most_ms) -> None:
    """Only a write in doubt gains from the last moments."""
    failure = Failure(Fate.NOT_SENT, KvCode.UNAVAILABLE, "refused", NODES[0])
    history, remaining_ms = AttemptHistory(in_doubt=in_doubt), timeout_ms
    how = {"write": True, "deduplicated": True, "alternatives": NODES[:1], "jitter": 0.5}
    while isinstance(decision := decide(history, failure, remaining_ms=remaining_ms, **how), Resend):
        history, remaining_ms = decision.history, remaining_ms - decision.delay_ms
    assert least_ms <= remaining_ms < most_ms
    assert may_have_happened(decision.failure) == in_doubt


@given(stories(retry.ATTEMPTS_MAX))
def test_attempts_are_bounded(story: list[Failure]) -> None:
    history = NO_ATTEMPTS
    for failure in story:
        decision = step(history, failure, False, False, 1e9)
        if isinstance(decision, FinalAnswer):
            return
        history = decision.history
    raise AssertionError("sixty-four failures, and it would try once more")


@pytest.mark.parametrize("code", FINAL)
@pytest.mark.parametrize("write", [True, False])
def test_final_shard_reply_is_returned(code: KvCode, write: bool) -> None:
    failure = Failure(Fate.REPLIED, code, "no", "a:1")
    assert step(NO_ATTEMPTS, failure, write, False, 5000) == FinalAnswer(failure)


def test_at_most_one_immediate_retry_per_node_between_backoffs() -> None:
    history = NO_ATTEMPTS
    requests = ["a:1"]
    while True:
        decision = step(history, Failure(Fate.NOT_SENT, KvCode.UNAVAILABLE, "", requests[-1]), True, False, 5000)
        assert isinstance(decision, Resend)
        if decision.delay_ms:
            break
        requests.append(decision.to)
        history = decision.history
    assert requests == ["a:1", "b:1", "c:1"]
    assert decision.refresh
    assert decision.history.tried == ()


def test_hints_are_followed_immediately_but_never_loop() -> None:
    first = step(NO_ATTEMPTS, Failure(Fate.REPLIED, KvCode.NOT_LEADER, "", "a:1", "", "b:1"), True, False, 5000)
    assert isinstance(first, Resend)
    assert (first.to, first.delay_ms) == ("b:1", 0)
    back = step(first.history, Failure(Fate.REPLIED, KvCode.NOT_LEADER, "", "b:1", "", "a:1"), True, False, 5000)
    assert isinstance(back, Resend)
    assert back.delay_ms > 0


def test_an_unavailable_leader_is_not_overrun_by_writes() -> None:
    decision = step(NO_ATTEMPTS, Failure(Fate.REPLIED, KvCode.UNAVAILABLE, "", "a:1"), True, False, 5000)
    assert isinstance(decision, Resend)
    assert decision.delay_ms >= retry.BACKOFF_MS


def test_backoff_doubles_up_to_one_second() -> None:
    assert [retry.pause_ms(n, 0) for n in range(8)] == [25, 50, 100, 200, 400, 800, 1000, 1000]
    assert retry.pause_ms(100, 0.99) == 1247


def test_untimely_request_id_leaves_an_earlier_attempt_in_doubt() -> None:
    refusal = Failure(Fate.REPLIED, KvCode.INVALID_ARGUMENT, "too old", untimely=True, time_ms=7)
    assert step(NO_ATTEMPTS, refusal, True, True, 1_000) == FinalAnswer(refusal)
    answer = step(AttemptHistory(in_doubt=True), refusal, True, True, 1_000)
    assert isinstance(answer, FinalAnswer)
    returned = answer.failure
    assert (returned.code, returned.untimely, returned.time_ms) == (KvCode.TIMEOUT, False, 0)
    assert "may have happened" in returned.message


def test_a_write_in_doubt_waits_out_an_overload() -> None:
    """A leader dies with a write, and the next one has too much to do at first."""
    lost = step(NO_ATTEMPTS, Failure(Fate.LOST, KvCode.TIMEOUT, "lost", "a:1"), True, True, 5_000)
    assert isinstance(lost, Resend)
    busy = Failure(Fate.REPLIED, KvCode.RATE_LIMITED, "busy", "b:1", retry_after_ms=700)
    again = step(lost.history, busy, True, True, 5_000)
    assert isinstance(again, Resend)
    assert (again.delay_ms, again.to, again.history.in_doubt) == (700, "", True)
    late = step(lost.history, busy, True, True, 700)
    assert isinstance(late, FinalAnswer)
    assert late.failure.code is KvCode.TIMEOUT


def test_deadline_error_reports_what_is_known() -> None:
    refused = Failure(Fate.REPLIED, KvCode.NOT_LEADER, "", "a:1", "shard-1", "b:1")
    assert out_of_time(NO_ATTEMPTS, refused, write=True, sent=False) is refused
    assert out_of_time(NO_ATTEMPTS, None, write=True, sent=False).code is KvCode.UNAVAILABLE
    sent = out_of_time(NO_ATTEMPTS, None, write=True, sent=True)
    assert sent.code is KvCode.TIMEOUT
    assert "may have happened" in sent.message
    assert out_of_time(AttemptHistory(in_doubt=True), refused, write=True, sent=False).code is KvCode.TIMEOUT
    read = out_of_time(AttemptHistory(in_doubt=False), refused, write=False, sent=True)
    assert (read.code, "may have" in read.message) == (KvCode.TIMEOUT, False)


async def test_lost_write_succeeds_after_an_overload() -> None:
    cluster = Cluster()
    results: list[bytes] = []
    options = gw.WriteOptions(require_idempotency=True)
    request = gw.PutRequest(ctx=gw.RequestContext(request_id="id"), key=b"k", value=b"v", options=options)
    cluster.dispatcher.submit([KvCall(PUT, request, 6_000, results.append)])
    cluster.answer(Status.TIMEOUT)
    await until(lambda: bool(cluster.sent()))
    cluster.answer(Status.RATE_LIMITED, retry_after_ms=20)
    await until(lambda: bool(cluster.sent()))
    cluster.answer(version=4)
    (returned,) = map(gw.PutResponse.FromString, results)
    assert (returned.status.code, returned.version) == (Status.OK, 4)
    cluster.dispatcher.close()
