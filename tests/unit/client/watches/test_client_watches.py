"""`table.watch` of both clients: it delivers each change once, in order, whatever happens to the connection."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Iterator
from typing import Any

import flotta
import pytest
from flotta import AsyncClient, Client
from grpc import StatusCode

from tests.harness.client.fake_gateway import FakeGateway
from tests.harness.client.fake_watches import FakeWatches
from tests.harness.loop_thread import LoopThread
from tests.harness.waiting import until


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    for side in ("_async", "_sync"):
        monkeypatch.setattr(f"flotta.{side}.watches.watches.PAUSE_S", 0.05)


@pytest.fixture
async def gateways() -> AsyncIterator[list[FakeGateway]]:
    """Two gateways of one cluster."""
    watches = FakeWatches(shards=2)
    made = [await FakeGateway(watches=watches).start() for _ in range(2)]
    yield made
    for one in made:
        await one.kill()


@pytest.fixture
def watches(gateways: list[FakeGateway]) -> FakeWatches:
    assert gateways[0].watches is not None
    return gateways[0].watches


@pytest.fixture
async def client(gateways: list[FakeGateway]) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(*(one.address for one in gateways), timeout_ms=30_000) as made:
        yield made


async def rows(changes: flotta.AsyncWatch, count: int) -> list[Any]:
    """The rows of the next changes."""
    async with asyncio.timeout(30):
        return [(await anext(changes)).rows for _ in range(count)]


async def test_next_keeps_its_timeout_at_an_unresponsive_gateway(
    gateways: list[FakeGateway], watches: FakeWatches
) -> None:
    watches.script = [1, "hang"]
    async with AsyncClient(gateways[0].address, timeout_ms=3_600_000) as client, client.watch() as changes:
        async with asyncio.timeout(60):
            while len(watches.seen) < 2:
                watches.tell()
                assert await changes.next(timeout_ms=20) is None
            assert await changes.next(timeout_ms=20) is None
        assert len(watches.seen) == 2, "the same stream is still awaited"


async def test_watch_delivers_changes_made_after_it_starts(client: AsyncClient, watches: FakeWatches) -> None:
    await watches.change({b"web:a": b"0"})
    async with client.table("t").watch("web:") as changes:
        await watches.change({b"web:a": b"1"})
        await watches.change({b"other": b"1"})
        await watches.change({b"web:a": None})
        assert await rows(changes, 2) == [[(b"web:a", b"1")], [(b"web:a", None)]]
    assert [(one.table, one.prefix) for one in watches.seen] == [("t", b"web:")]
    await until(lambda: not watches.open)


async def test_next_times_out_and_the_token_advances(client: AsyncClient, watches: FakeWatches) -> None:
    async with client.watch("web:") as changes:
        assert changes.has_all_rows
        before = changes.token
        await watches.change({b"other": b"1"})
        watches.tell()
        async with asyncio.timeout(30):
            while changes.token == before:
                assert await changes.next(timeout_ms=20) is None
        await watches.change({b"web:a": b"1"})
        change = await changes.next(timeout_ms=30_000)
        assert change is not None and change.rows == [(b"web:a", b"1")]
        with pytest.raises(flotta.InvalidArgumentError, match="timeout_ms is 0"):
            await changes.next(timeout_ms=0)
    with pytest.raises(flotta.UnavailableError, match="this watch is closed"):
        await changes.next(timeout_ms=20)


async def test_short_waits_notice_a_silent_gateway(
    client: AsyncClient, watches: FakeWatches, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("flotta._async.watches.watches.SILENT_S", 0.2)
    async with client.watch() as changes:
        async with asyncio.timeout(30):
            while len(watches.seen) < 2:
                assert await changes.next(timeout_ms=20) is None
        await watches.change({b"a": b"1"})
        assert await rows(changes, 1) == [[(b"a", b"1")]]


async def test_short_waits_time_out_without_a_gateway(
    client: AsyncClient, gateways: list[FakeGateway], watches: FakeWatches, caplog: pytest.LogCaptureFixture
) -> None:
    async with client.watch() as changes:
        ports = [one.port for one in gateways]
        for one in gateways:
            await one.kill()
        async with asyncio.timeout(30):
            for _ in range(20):
                assert await changes.next(timeout_ms=20) is None
        assert caplog.text.count("is waiting for a gateway") == 1
        await gateways[1].start(ports[1])
        await watches.change({b"a": b"1"})
        async with asyncio.timeout(30):
            while (change := await changes.next(timeout_ms=20)) is None:
                pass
        assert change.rows == [(b"a", b"1")]


async def test_token_resumes_a_watch(client: AsyncClient, watches: FakeWatches) -> None:
    async with client.watch() as changes:
        for value in (b"1", b"2", b"3"):
            await watches.change({b"a": value})
        assert await rows(changes, 1) == [[(b"a", b"1")]]
        token = changes.token
    async with client.watch(after=token) as changes:
        assert await rows(changes, 2) == [[(b"a", b"2")], [(b"a", b"3")]]
    await watches.forget()
    with pytest.raises(flotta.CompactedError, match="the history begins later"):
        async with client.watch(after=token):
            pass
    async with client.watch(after=changes.token) as changes:
        await watches.change({b"a": b"4"})
        assert await rows(changes, 1) == [[(b"a", b"4")]]


@pytest.mark.parametrize(
    "code", [StatusCode.UNAVAILABLE, StatusCode.PERMISSION_DENIED, StatusCode.UNAUTHENTICATED, StatusCode.INTERNAL]
)
async def test_watch_resumes_at_another_gateway(
    gateways: list[FakeGateway], watches: FakeWatches, code: StatusCode
) -> None:
    """A token that has expired is replaced by what the program's function returns by then."""
    tokens = iter(["old", "new"])
    client = AsyncClient(*(one.address for one in gateways), token=lambda: next(tokens))
    async with client, client.watch() as changes:
        await watches.change({b"a": b"1"})
        assert await rows(changes, 1) == [[(b"a", b"1")]]
        ended = asyncio.create_task(watches.end(code))
        waiting = asyncio.create_task(rows(changes, 2))
        await ended
        await watches.change({b"a": b"2", b"c": b"2"})
        await watches.change({b"a": b"3"})
        assert await waiting == [[(b"a", b"2"), (b"c", b"2")], [(b"a", b"3")]]
    assert watches.tokens == ["Bearer old", "Bearer new"]


async def test_watch_survives_an_outage_of_all_gateways(
    client: AsyncClient, gateways: list[FakeGateway], watches: FakeWatches
) -> None:
    async with client.watch() as changes:
        waiting = asyncio.create_task(rows(changes, 1))
        for one in gateways:
            await one.kill()
        await watches.change({b"a": b"1"})
        await asyncio.sleep(0.1)
        assert not waiting.done()
        await gateways[1].start(gateways[1].port)
        assert await waiting == [[(b"a", b"1")]]


async def test_watch_fails_over_from_a_silent_gateway(
    client: AsyncClient, watches: FakeWatches, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("flotta._async.watches.watches.SILENT_S", 0.1)
    async with client.watch() as changes:
        waiting = asyncio.create_task(rows(changes, 1))
        await until(lambda: len(watches.seen) > 2)
        await watches.change({b"a": b"1"})
        assert await waiting == [[(b"a", b"1")]]


async def test_existing_rows_come_first_and_restart_if_interrupted(client: AsyncClient, watches: FakeWatches) -> None:
    for number in range(6):
        await watches.change({b"k%d" % number: b"1"})
    watches.script = [2]
    copy: dict[bytes, bytes] = {}
    async with client.watch(present=True) as changes:
        (await anext(changes)).update(copy)
        assert len(copy) == 2 and changes.token == b""
        (await anext(changes)).update(copy)
        await watches.change({b"k0": None})
        await watches.change({b"last": b"2"})
        async with asyncio.timeout(30):
            async for change in changes:
                change.update(copy)
                if changes.token:
                    break
        assert copy == watches.rows
        await watches.change({b"k1": None})
        assert await rows(changes, 1) == [[(b"k1", None)]]
    assert len(watches.seen) == 2


async def test_abandoned_wait_loses_nothing(client: AsyncClient, watches: FakeWatches) -> None:
    async with client.watch() as changes:
        for _ in range(2):
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(anext(changes), 0.02)
        for value in (b"1", b"2"):
            await watches.change({b"a": value})
        assert await rows(changes, 2) == [[(b"a", b"1")], [(b"a", b"2")]]
    assert len(watches.seen) == 1


@pytest.mark.parametrize("closes", ["watch", "client"])
async def test_close_stops_a_loop_in_another_task(client: AsyncClient, watches: FakeWatches, closes: str) -> None:
    async with client.watch() as changes:

        async def follow() -> list[flotta.Change]:
            return [change async for change in changes]

        waiting = asyncio.create_task(follow())
        await watches.change({b"a": b"1"})
        await until(lambda: changes.token == watches._position(watches.revisions).SerializeToString())
        await (changes if closes == "watch" else client).close()
        async with asyncio.timeout(30):
            assert [one.rows for one in await waiting] == [[(b"a", b"1")]]


@pytest.mark.parametrize(
    ("said", "kind", "words"),
    [
        (StatusCode.UNIMPLEMENTED, flotta.InvalidArgumentError, "does not support watches; upgrade it"),
        (StatusCode.OUT_OF_RANGE, flotta.CompactedError, "as the test wants it"),
        (StatusCode.PERMISSION_DENIED, flotta.PermissionDeniedError, "as the test wants it"),
        (StatusCode.NOT_FOUND, flotta.NoTableError, "as the test wants it"),
        (StatusCode.RESOURCE_EXHAUSTED, flotta.RateLimitedError, "as the test wants it"),
        (StatusCode.UNAVAILABLE, flotta.UnavailableError, "ended the watch: as the test wants it"),
    ],
)
@pytest.mark.usefixtures("three_attempts")
async def test_watch_that_cannot_start_says_why(
    client: AsyncClient, watches: FakeWatches, said: Any, kind: type[Exception], words: str
) -> None:
    watches.script = [said] * 50
    with pytest.raises(kind, match=words):
        async with client.watch():
            pass
    assert not watches.open


async def test_a_watch_that_gets_no_first_message_says_so(client: AsyncClient, watches: FakeWatches) -> None:
    watches.script = [StatusCode.UNAVAILABLE, StatusCode.NOT_FOUND, *["hang"] * 50]
    with pytest.raises(flotta.NoTableError):  # connects to both gateways, which may take longer than the timeout below
        async with client.watch():
            pass
    with pytest.raises(flotta.UnavailableError, match="sent nothing for"):
        async with client.watch(timeout_ms=300):
            pass
    assert not watches.open


async def test_older_gateway_reports_watches_as_unsupported(gateway: FakeGateway) -> None:
    async with AsyncClient(gateway.address) as client:
        with pytest.raises(
            flotta.InvalidArgumentError, match=rf"{gateway.address} does not support watches; upgrade it"
        ):
            async with client.watch():
                pass


async def test_a_dropped_table_ends_its_watches(client: AsyncClient, watches: FakeWatches) -> None:
    async with client.watch() as changes:
        ending = asyncio.create_task(watches.end(StatusCode.NOT_FOUND))
        with pytest.raises(flotta.NoTableError):
            await anext(changes)
        await ending


async def test_misuse_is_explained(client: AsyncClient, watches: FakeWatches) -> None:
    with pytest.raises(flotta.InvalidArgumentError, match="a watch begins when it is entered"):
        await anext(client.watch())
    with pytest.raises(flotta.InvalidArgumentError, match="present is 1; it must be True or False"):
        client.watch(present=1)  # type: ignore[arg-type]
    with pytest.raises(flotta.InvalidArgumentError, match="prefix is 5"):
        client.watch(5)  # type: ignore[arg-type]
    assert not watches.seen


@pytest.fixture
def served() -> Iterator[tuple[LoopThread, FakeGateway, FakeWatches]]:
    """A gateway in a thread of its own."""
    with LoopThread() as loop:
        watches = FakeWatches(shards=2)
        gateway = loop.run(FakeGateway(watches=watches).start())
        yield loop, gateway, watches
        loop.run(gateway.kill())


def test_blocking_client_can_watch(served: tuple[LoopThread, FakeGateway, FakeWatches]) -> None:
    loop, gateway, watches = served
    loop.run(watches.change({b"a": b"1"}))
    copy: dict[bytes, bytes] = {}
    with Client(gateway.address) as client, client.watch(present=True) as changes:
        next(changes).update(copy)
        assert copy == {b"a": b"1"}
        assert next(changes) == flotta.Change(revision=0, time_ms=0, rows=[], cleared=[])
        for number in range(10):
            loop.run(watches.change({b"k%d" % number: b"2"}))
            if number == 5:
                loop.run(watches.end(StatusCode.UNAVAILABLE))
        for _ in range(10):
            next(changes).update(copy)
        token = changes.token
        loop.run(watches.change({b"a": None}))
        next(changes).update(copy)
        assert copy == watches.rows
        with client.watch(after=token) as later:
            assert next(later).rows == [(b"a", None)]


@pytest.mark.parametrize("closes", ["watch", "client"])
def test_close_stops_a_loop_in_another_thread(served: tuple[LoopThread, FakeGateway, FakeWatches], closes: str) -> None:
    loop, gateway, watches = served
    client, found = Client(gateway.address), []
    with client.watch() as changes:
        waiting = threading.Thread(target=lambda: found.extend(changes))
        waiting.start()
        loop.run(watches.change({b"a": b"1"}))
        while not found:
            waiting.join(0.01)
        (changes if closes == "watch" else client).close()
        waiting.join(30)
        assert not waiting.is_alive()
    client.close()
    assert [one.rows for one in found] == [[(b"a", b"1")]]


def test_a_closed_client_ends_a_new_watch_at_once(
    served: tuple[LoopThread, FakeGateway, FakeWatches], monkeypatch: pytest.MonkeyPatch
) -> None:
    _, gateway, _ = served
    monkeypatch.setattr("flotta._sync.watches.watches.PAUSE_S", 60)
    client = Client(gateway.address)
    with client.watch() as changes:
        waiting = threading.Thread(target=list, args=(changes,))
        waiting.start()
        client.close()
        waiting.join(30)
        assert not waiting.is_alive()


async def test_close_stops_the_loop_before_buffered_changes(client: AsyncClient, watches: FakeWatches) -> None:
    async with client.watch() as changes:
        token = changes.token
    for number in range(5):
        await watches.change({b"a": b"%d" % number})
    found = []
    async with client.watch(after=token) as changes:
        async for change in changes:
            found += change.rows
            await changes.close()
    assert found == [(b"a", b"0")]
    async with client.watch(after=changes.token) as later:
        assert await rows(later, 1) == [[(b"a", b"1")]]


async def test_watch_allows_only_one_consumer(client: AsyncClient, watches: FakeWatches) -> None:
    async with client.watch() as changes:
        first = asyncio.create_task(anext(changes))
        await asyncio.sleep(0)
        with pytest.raises(flotta.InvalidArgumentError, match="another loop is already waiting"):
            await anext(changes)
        await watches.change({b"a": b"1"})
        await watches.change({b"a": b"2"})
        assert (await first).rows == [(b"a", b"1")]
        assert await rows(changes, 1) == [[(b"a", b"2")]]
        with pytest.raises(flotta.InvalidArgumentError, match="only once"):
            await changes.__aenter__()
    with pytest.raises(flotta.InvalidArgumentError, match="only once"):
        async with changes:
            pass


def test_threads_do_not_share_a_watch(served: tuple[LoopThread, FakeGateway, FakeWatches]) -> None:
    _, gateway, _ = served
    with Client(gateway.address) as client, client.watch() as changes:
        waiting = threading.Thread(target=list, args=(changes,))
        waiting.start()
        while not changes._is_awaited:
            waiting.join(0.001)
        with pytest.raises(flotta.InvalidArgumentError, match="another loop is already waiting"):
            next(changes)
        changes.close()
        waiting.join(30)
        assert not waiting.is_alive()


@pytest.mark.parametrize("kind", [bytes, int])
@pytest.mark.parametrize(
    "handle", [lambda change: change.cleared, lambda change: change.clears(b"a"), lambda change: change.update({})]
)
async def test_rows_raise_until_the_deleted_ranges_are_read(
    client: AsyncClient, watches: FakeWatches, kind: type, handle: Any
) -> None:
    async with client.table("t", kind).watch() as changes:
        await watches.change({b"c": b"1"}, clear=[(b"a", b"b")])
        change = await anext(changes)
    assert "cleared=[(b'a', b'b')]" in repr(change) and [entry.key for entry in change.entries] == [b"c"]
    with pytest.raises(flotta.InvalidArgumentError, match=r"Handle `change\.cleared` before"):
        dict(change.rows)
    handle(change)
    assert change.rows == [(b"c", 1 if kind is int else b"1")]
