"""Functions that `transact` accepts, and the errors for others."""

import functools

import pytest
from flotta import AsyncClient, Client, InvalidArgumentError, UnavailableError

from tests.harness.gateway.fake_cluster import StallingProxy

AFTERWARDS = "used after its function had returned; "
LAZY = "function returned a generator or a map whose calls of the transaction have not run"


async def plain(t):
    t.put("k", "1")


def with_yield(t):
    t.put("k", "1")
    yield "moved"


async def async_with_yield(t):
    t.put("k", "1")
    yield "moved"


def wrapped(*given):
    yield from with_yield(*given)


class Transfer:
    def __call__(self, t):
        yield t


@pytest.fixture
def client():
    """Its gateway is not there: what is sent is an UnavailableError."""
    with Client("127.0.0.1:1", timeout_ms=300) as client:
        yield client


@pytest.mark.parametrize(
    ("function", "message"),
    [
        (plain, "function is an `async def`: it needs an AsyncClient"),
        (with_yield, "function has a `yield`, so it did not run"),
        (functools.partial(with_yield), "function has a `yield`"),
        (wrapped, "function has a `yield`"),
        (Transfer(), "function has a `yield`"),
        (async_with_yield, "function has a `yield`"),
        (lambda t: (t.put(name, "1") for name in "ab"), LAZY),
        (lambda t: map(t.delete, "ab"), LAZY),
        (lambda t: map(t.table("other").delete, "ab"), LAZY),
        (lambda t: map(lambda name: t.put(name, "1"), "ab"), LAZY),  # noqa: C417
    ],
)
def test_a_function_whose_body_would_not_run_is_refused(client, function, message):
    with pytest.raises(InvalidArgumentError, match=f"^{message}.*; nothing was written$"):
        client.transact(function)


@pytest.mark.parametrize(
    ("function", "message"),
    [
        (lambda t: t.put("k", "1"), "function is not an `async def`, which an AsyncClient needs"),
        (with_yield, "function is not an `async def`"),
        (async_with_yield, "function is not an `async def`"),
    ],
)
async def test_an_async_client_refuses_what_cannot_be_awaited(function, message):
    async with AsyncClient("127.0.0.1:1", timeout_ms=300) as client:
        with pytest.raises(InvalidArgumentError, match=f"^{message}.*; nothing was written$"):
            await client.transact(function)


async def test_missing_await_is_reported():
    async def forgetful(t):
        return plain(t)

    async with AsyncClient("127.0.0.1:1", timeout_ms=300) as client:
        with pytest.raises(InvalidArgumentError, match="a coroutine that nothing has awaited; nothing was written"):
            await client.transact(forgetful)


def test_unrelated_generator_is_an_ordinary_result(client):
    assert list(client.transact(lambda t: (2 * number for number in (1, 2)))) == [2, 4]
    assert list(client.transact(lambda t: map(str, (1, 2)))) == ["1", "2"]


def test_use_after_commit_reports_that_writes_were_committed(client):
    kept = client.transact(lambda t: t)
    with pytest.raises(InvalidArgumentError, match=f"{AFTERWARDS}what the function wrote was committed before$"):
        kept.get("ann")


def test_use_after_failure_reports_the_write_outcome(client):
    kept = []

    def write(t):
        kept.append(t)
        t.put("k", "1")

    def fail(t):
        write(t)
        raise InvalidArgumentError("no")

    for function, known in ((fail, "nothing was written"), (write, "what the function wrote may have been committed")):
        with pytest.raises(Exception, match=r"no|127\.0\.0\.1:1"):
            client.transact(function)
        with pytest.raises(InvalidArgumentError, match=f"{AFTERWARDS}{known}$"):
            kept[-1].put("k", "2")


async def test_function_error_is_raised_when_the_gateway_is_gone(gateway):
    async def fail(t):
        await t.get("k")
        await gateway.kill()
        raise ValueError("no more")

    async with AsyncClient(gateway.address, timeout_ms=500) as client:
        with pytest.raises(ValueError, match="no more") as raised:
            await client.transact(fail)
    assert "nothing was written; it is unknown whether other clients changed" in raised.value.__notes__[0]


async def test_function_error_is_not_raised_when_the_validation_times_out(gateway):
    proxy = await StallingProxy(gateway.address).start()

    async def fail(t):
        await t.get("k")
        proxy.stall()
        raise ValueError("no more")

    try:
        async with AsyncClient(proxy.address) as client:
            await client.get("k")
            with pytest.raises(UnavailableError, match="timed out") as raised:
                await client.transact(fail, timeout_ms=1000)
    finally:
        await proxy.stop()
    assert isinstance(raised.value.__cause__, ValueError)
