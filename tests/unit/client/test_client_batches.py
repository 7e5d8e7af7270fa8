"""`AsyncClient.batch` against a gateway that misbehaves on command."""

from __future__ import annotations

import pickle
from collections.abc import AsyncIterator

import flotta
import grpc
import pytest
from flotta import AsyncClient, Consistency, Delete, Effect, Entry, Get, Put
from flotta_proto.kvdb import gateway_pb2 as gw

from tests.harness.client.fake_gateway import FakeGateway

BUSY = gw.Status(code=gw.Status.RATE_LIMITED, message="busy", retry_after_ms=30)
BUSY_FOR_LONG = gw.Status(code=gw.Status.RATE_LIMITED, message="busy", retry_after_ms=60_000)
OLD_FAILURE = gw.Status(code=gw.Status.UNAVAILABLE, message="no leader")


@pytest.fixture
async def client(gateway: FakeGateway) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(gateway.address, timeout_ms=2_000) as client:
        yield client


async def test_results_match_those_of_single_calls(client: AsyncClient, gateway: FakeGateway) -> None:
    results = await client.batch(
        [
            Put("a", "1"),
            Put("b", b"2"),
            Get("a"),
            Get("absent"),
            Delete("b"),
            Delete("b"),
            Put("a", "3", if_absent=True),
        ],
        return_errors=True,
    )
    assert results[:2] == [1, 2]
    assert results[2] == Entry(b"a", b"1", 1, 1000, 1001, 0)
    assert results[3] is None
    assert results[4:6] == [3, None]
    assert isinstance(results[6], flotta.AlreadyExistsError)
    assert gateway.batches == [7]
    assert await client.batch([]) == []
    assert gateway.batches == [7]


async def test_options_reach_the_gateway(client: AsyncClient, gateway: FakeGateway) -> None:
    await client.batch(
        [
            Get("k", Consistency.EVENTUAL, max_staleness_ms=9, head_only=True),
            Put("k", "v", ttl_ms=5),
            Put("k", "v", if_version=1, request_id="mine"),
            Delete("k", if_version=2),
        ]
    )
    get, put, conditional, delete = gateway.seen
    assert (get.options.consistency, get.options.max_staleness_ms, get.head_only) == (gw.EVENTUAL, 9, True)
    assert put.options.ttl_ms == 5
    assert put.options.require_idempotency and put.ctx.request_id.startswith("flotta:")
    assert (conditional.ctx.request_id, conditional.options.if_version_equals) == ("mine", 1)
    assert delete.options.if_version_equals == 2


async def test_only_temporarily_rejected_items_are_retried(client: AsyncClient, gateway: FakeGateway) -> None:
    gateway.script = [None, BUSY, OLD_FAILURE, BUSY]
    results = await client.batch([Put("a", "1"), Put("b", "2"), Put("c", "3"), Put("d", "4")], return_errors=True)
    assert results[0] == 1
    assert [results[1], results[3]] == [2, 3]
    assert isinstance(results[2], flotta.UnavailableError)
    assert gateway.batches == [4, 2]
    assert sorted(gateway.rows) == [b"a", b"b", b"d"]


async def test_persistent_rejection_is_reported(client: AsyncClient, gateway: FakeGateway) -> None:
    gateway.script = [None, BUSY_FOR_LONG]
    results = await client.batch([Put("a", "1"), Put("b", "2")], return_errors=True)
    assert results[0] == 1
    assert isinstance(results[1], flotta.RateLimitedError)
    assert results[1].retry_after_ms == 60_000
    assert gateway.batches == [2]


async def test_lost_reply_is_retried_when_safe(client: AsyncClient, gateway: FakeGateway) -> None:
    gateway.script = [None, grpc.StatusCode.UNAVAILABLE]
    assert await client.batch([Put("a", "1"), Put("b", "2"), Get("a")]) == [
        *(1, 2, Entry(b"a", b"1", 1, 1000, 1001, 0)),
    ]
    assert gateway.batches == [3, 3]
    assert gateway.version == 2


async def test_plain_writes_with_lost_reply_have_unknown_outcome(gateway: FakeGateway) -> None:
    async with AsyncClient(gateway.address, idempotent_writes=False) as client:
        gateway.script = [None, grpc.StatusCode.UNAVAILABLE]
        with pytest.raises(flotta.OutcomeUnknownError):
            await client.batch([Get("a"), Put("b", "2")])
        assert gateway.batches == [2]
        gateway.script = [None, grpc.StatusCode.UNAVAILABLE]
        assert await client.batch([Get("a"), Get("c")]) == [None, None]


async def test_unknown_outcome_survives_a_failed_retry(client: AsyncClient, gateway: FakeGateway) -> None:
    gateway.script = [grpc.StatusCode.UNAVAILABLE, None, OLD_FAILURE]
    results = await client.batch([Put("a", "1"), Put("b", "2")], return_errors=True)
    assert results[0] == 1
    assert isinstance(results[1], flotta.OutcomeUnknownError)
    assert "may have been carried out" in str(results[1])


async def test_received_results_survive_a_failed_retry(client: AsyncClient, gateway: FakeGateway) -> None:
    await client.get("a")  # connected
    gateway.script = [None, BUSY, "hang"]
    results = await client.batch([Put("a", "1"), Put("b", "2")], timeout_ms=1_000, return_errors=True)
    assert results[0] == 1
    assert isinstance(results[1], flotta.OutcomeUnknownError)


async def test_rejection_of_the_whole_batch_is_raised(client: AsyncClient, gateway: FakeGateway) -> None:
    gateway.script = [grpc.StatusCode.INVALID_ARGUMENT]
    with pytest.raises(flotta.InvalidArgumentError, match="as the test wants it"):
        await client.batch([Put("a", "1")])


async def test_oversized_batch_is_reported(client: AsyncClient) -> None:
    message = (
        "the request is too large: it is 188[0-9]+ bytes long; the limit is 17825792, and that of each value 16777216"
    )
    with pytest.raises(flotta.PayloadTooLargeError, match=f"^{message}$"):
        await client.batch([Put("a", b"x" * (9 << 20)), Put("b", b"x" * (9 << 20))], timeout_ms=10_000)


async def test_failed_request_raises_with_all_results(client: AsyncClient) -> None:
    with pytest.raises(
        flotta.BatchError, match=r"1 of 3 .*operations\[1\]: AlreadyExists.*return_errors=True"
    ) as caught:
        await client.batch([Put("a", "1"), Put("a", "2", if_absent=True), Get("absent")])
    assert isinstance(caught.value.__cause__, flotta.AlreadyExistsError)
    for error in (caught.value, pickle.loads(pickle.dumps(caught.value))):
        assert error.results == [1, error.failures[1], None]
        assert list(error.failures) == [1]
        assert error.effect is Effect.PARTIAL


@pytest.mark.parametrize(
    ("requests", "code", "effect"),
    [
        ([Put("a", "1"), Get("b")], gw.Status.VERSION_MISMATCH, Effect.NONE),
        ([Get("a"), Get("b")], gw.Status.INTERNAL, Effect.NONE),
        ([Get("a"), Put("b", "1")], gw.Status.INTERNAL, Effect.PARTIAL),
        ([Put("a", "1"), Put("b", "1")], gw.Status.INTERNAL, Effect.UNKNOWN),
    ],
)
async def test_effect_of_a_batch_covers_all_its_writes(
    client: AsyncClient, gateway: FakeGateway, requests: list[Get | Put], code: gw.Status.Code.ValueType, effect: Effect
) -> None:
    gateway.script = [gw.Status(code=code, message="failed")]
    with pytest.raises(flotta.BatchError) as caught:
        await client.batch(requests)
    assert (list(caught.value.failures), caught.value.effect) == ([0], effect)
