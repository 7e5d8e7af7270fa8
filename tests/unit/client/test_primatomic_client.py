"""Arguments and errors of Primatomic's client. Its examples are in `docs/reference/primatomic.md`, and run as tests,
too."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Callable, Iterator
from datetime import timedelta
from fractions import Fraction
from typing import Any

import grpc
import grpc.aio
import pytest
from flotta import errors, primatomic
from flotta._core.arguments import TIMEOUT_MS_MAX
from flotta._core.primatomic_arguments import checked
from flotta.primatomic_errors import primatomic_error
from flotta_proto.primatomic import kv_pb2, memory_pb2
from flotta_proto.primatomic.kv_pb2_grpc import KeyValueServiceServicer, add_KeyValueServiceServicer_to_server
from flotta_proto.primatomic.memory_pb2_grpc import MemoryServiceServicer, add_MemoryServiceServicer_to_server

LIMIT = 16 << 20


@pytest.mark.parametrize(
    ("error", "kind"),
    [
        (errors.PayloadTooLargeError("why"), primatomic.InvalidArgument),
        (errors.NoTableError("why"), primatomic.NotFound),
        (errors.AlreadyExistsError("why"), primatomic.AlreadyExists),
        (errors.RateLimitedError("why"), primatomic.Unavailable),
        (errors.UnavailableError("why"), primatomic.Unavailable),
        (errors.OutcomeUnknownError("why"), primatomic.DeadlineExceeded),
        (errors.InternalError("why"), primatomic.PrimatomicError),
    ],
)
def test_errors_have_their_own_names(error: errors.FlottaError, kind: type[Exception]) -> None:
    public_error = primatomic_error(error)
    assert type(public_error) is kind and str(public_error) == "why"


def test_wrong_token_error_has_the_documented_text() -> None:
    assert "authentication" in str(primatomic_error(errors.PermissionDeniedError("the token is not known")))


@pytest.fixture
def nowhere() -> Iterator[primatomic.Client]:
    """A client whose gateway is not there, so that a call that is sent is Unavailable."""
    with primatomic.Client("127.0.0.1:1", "token", timeout_ms=300) as client:
        yield client


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda c: c.get_key("a", 5), "key is 5; it must be str or bytes"),
        (lambda c: c.get_key(None, "k"), "namespace is None"),
        (lambda c: c.get_key("a", b"\xff"), "key must be text, or text in UTF-8"),
        (lambda c: c.put_key("a", "k", None), "value_bytes is None; it must be str or bytes"),
        (lambda c: c.put_key("a", "k", 5), "value_bytes is 5"),
        (lambda c: c.put_key("a", "k", b"", ttl_ms=-1), "ttl_ms is -1; it must be 0 or more"),
        (lambda c: c.put_key("a", "k", b"", ttl_ms=1 << 64), "ttl_ms is 18446744073709551616; the limit is"),
        (lambda c: c.list_keys("a", limit=-1), "limit is -1"),
        (lambda c: c.compare_and_swap("a", "k", "text\ud800", b""), "expected_value holds a lone surrogate"),
        (lambda c: c.compare_and_swap("a", "k", None, b"1"), "expected_value is None"),
        (lambda c: c.compare_and_swap("a", "k", b"1", None), "new_value is None"),
        (lambda c: c.write_memory("a", "k", 0, None), "data is None"),
        (lambda c: c.write_memory("a", "k", None, b"1"), "offset is None"),
        (lambda c: c.resize_memory("a", "k", "5"), "size_bytes is of type str"),
        (lambda c: c.create_lock("a", "k", ttl_ms="5"), "ttl_ms is of type str"),
        (lambda c: c.lock("a", "k", ttl_ms="5"), "ttl_ms is of type str"),
        (lambda c: c.lock("a", "k", timeout_ms=math.nan), "timeout_ms is nan; it must be a number of milliseconds"),
        (lambda c: c.lock("a", "k", on_lost=asyncio.sleep), "on_lost is async; it must be an ordinary function"),
        (lambda c: c.lock("a", "k", on_lost=5), "on_lost is 5; it must be an ordinary function without arguments"),
        (lambda c: c.acquire_lock("a", "k", timeout_ms="5"), "timeout_ms is of type str"),
        (lambda c: c.release_lock("a", None), "key is None"),
        (lambda c: c.write_memory("a", "k", 0, bytes(LIMIT + 1)), "data is 16777217 bytes long; the limit is 16777216"),
        (
            lambda c: c.compare_and_swap("a", "k", bytes(9 << 20), bytes(9 << 20)),
            "expected_value and new_value: 18874368 bytes; the limit is 16777216",
        ),
    ],
)
def test_bad_arguments_are_rejected_by_name_before_sending(
    nowhere: primatomic.Client, call: Callable[[primatomic.Client], object], message: str
) -> None:
    with pytest.raises(primatomic.InvalidArgument) as refused:
        call(nowhere)
    assert str(refused.value).startswith(message)


class Number:
    """An integer that is no int, as numpy's are."""

    def __index__(self) -> int:
        return 7


def test_arguments_follow_the_sdk_rules() -> None:
    minute = timedelta(minutes=1)
    taken = checked(namespace=b"a", key="k", value=bytearray(b"1"), ttl_ms=minute, timeout_ms=0.5, limit=Number())
    assert taken == {"namespace": "a", "key": "k", "value": b"1", "ttl_ms": 60_000, "timeout_ms": 1, "limit": 7}
    assert checked(put={"value": memoryview(b"2"), "ttl_ms": 5.0}) == {"put": {"value": b"2", "ttl_ms": 5}}
    assert checked(timeout_ms=timedelta(0), ttl_ms=None, limit=None) == {
        "timeout_ms": 0,
        "ttl_ms": None,
        "limit": None,
    }


@pytest.mark.parametrize(
    ("given", "waited_ms"),
    [(-5, 0), (-0.5, 0), (timedelta(seconds=-1), 0), (math.inf, TIMEOUT_MS_MAX), (Fraction(9, 2), 5)],
)
def test_computed_lock_timeouts_are_normalised(given: float, waited_ms: int) -> None:
    assert checked(timeout_ms=given) == {"timeout_ms": waited_ms}


def test_region_read_offset_defaults_to_zero(nowhere: primatomic.Client) -> None:
    with pytest.raises(primatomic.Unavailable):
        nowhere.read_memory("a", "k", None)


def test_invalid_address_is_rejected() -> None:
    for wrong in ("a b", "host:0", "host:x"):
        with pytest.raises(primatomic.InvalidArgument, match="is not an address"):
            primatomic.Client(wrong)


@pytest.mark.parametrize("empty", ["", "\n"])
def test_empty_token_does_not_override_another(monkeypatch: pytest.MonkeyPatch, empty: str) -> None:
    """Deployments leave an empty variable for an unset secret."""
    monkeypatch.setenv("PRIMATOMIC_TOKEN", empty)
    monkeypatch.setenv("FLOTTA_TOKEN", "no token")
    with pytest.raises(primatomic.InvalidArgument, match="token must be the token alone"):
        primatomic.Client("localhost")


def test_unreachable_gateway_is_unavailable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PRIMATOMIC_ENDPOINT", "127.0.0.1:1")
    with primatomic.Client(timeout_ms=300) as client, pytest.raises(primatomic.Unavailable, match=r"127\.0\.0\.1:1"):
        client.get_key("a", "k")


class Lossy(KeyValueServiceServicer, MemoryServiceServicer):
    """A gateway that does every change, and loses its first answer to each method. `seen`: method and request id.
    `refusal`: of all later requests."""

    def __init__(self) -> None:
        self.seen: list[tuple[str, str]] = []
        self.refusal: grpc.StatusCode | None = None
        self.address = ""

    async def _answer(self, method: str, context: Any, response: Any) -> Any:
        is_first = method not in dict(self.seen)
        self.seen.append((method, dict(context.invocation_metadata()).get("primatomic-request", "")))
        if is_first:
            await context.abort(grpc.StatusCode.UNAVAILABLE, "the connection is lost")
        if self.refusal is not None:
            await context.abort(self.refusal, "not now")
        return response

    async def PutKey(self, request: Any, context: Any) -> Any:
        return await self._answer("PutKey", context, kv_pb2.PutKeyResponse())

    async def DeleteKey(self, request: Any, context: Any) -> Any:
        return await self._answer("DeleteKey", context, kv_pb2.DeleteKeyResponse())

    async def WriteMemory(self, request: Any, context: Any) -> Any:
        return await self._answer("WriteMemory", context, memory_pb2.WriteMemoryResponse())

    async def ResizeMemory(self, request: Any, context: Any) -> Any:
        return await self._answer("ResizeMemory", context, memory_pb2.ResizeMemoryResponse())


@pytest.fixture
async def lossy() -> AsyncIterator[tuple[Lossy, primatomic.AsyncClient]]:
    gateway, server = Lossy(), grpc.aio.server()
    add_KeyValueServiceServicer_to_server(gateway, server)
    add_MemoryServiceServicer_to_server(gateway, server)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    gateway.address = f"127.0.0.1:{port}"
    async with primatomic.AsyncClient(gateway.address) as client:
        yield gateway, client
    await server.stop(None)


async def test_retried_change_keeps_its_request_id(
    lossy: tuple[Lossy, primatomic.AsyncClient],
) -> None:
    gateway, client = lossy
    await client.put_key("a", "k", b"1")
    await client.delete_key("a", "k")
    puts, deletes = gateway.seen[:2], gateway.seen[2:]
    assert [method for method, _ in gateway.seen] == ["PutKey"] * 2 + ["DeleteKey"] * 2
    assert puts[0] == puts[1] and deletes[0] == deletes[1]
    assert "" != puts[0][1] != deletes[0][1] != ""


async def test_region_change_is_not_retried(lossy: tuple[Lossy, primatomic.AsyncClient]) -> None:
    """Another client may have written there since."""
    gateway, client = lossy
    for change in (client.write_memory("a", "r", 0, b"1"), client.resize_memory("a", "r", 5)):
        with pytest.raises(primatomic.DeadlineExceeded, match="no answer from the gateway"):
            await change
    assert [method for method, _ in gateway.seen] == ["WriteMemory", "ResizeMemory"]


@pytest.mark.parametrize("refusal", [grpc.StatusCode.RESOURCE_EXHAUSTED, grpc.StatusCode.UNAUTHENTICATED])
async def test_rejected_retry_says_nothing_about_the_first_attempt(
    lossy: tuple[Lossy, primatomic.AsyncClient], refusal: grpc.StatusCode
) -> None:
    gateway, _ = lossy
    async with primatomic.AsyncClient(gateway.address, timeout_ms=1_000) as client:
        await client.delete_key("a", "k")  # connected
        gateway.refusal = refusal
        with pytest.raises(primatomic.DeadlineExceeded, match="an earlier attempt may have been carried out"):
            await client.put_key("a", "k", b"1")
