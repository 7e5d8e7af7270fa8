"""`table.live`: a dict that follows a table, and never exposes a partial state."""

from __future__ import annotations

import asyncio
import signal
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any

import flotta
import pytest
from flotta import AsyncClient, Client, primatomic
from flotta._core.watches.live_rows import LiveRows
from flotta._sync.watches.live import AS_BYTES
from grpc import StatusCode

from tests.harness.client.fake_gateway import FakeGateway
from tests.harness.client.fake_watches import FakeWatches
from tests.harness.loop_thread import LoopThread
from tests.harness.waiting import until


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("live", "watches"):
        for side in ("_async", "_sync"):
            monkeypatch.setattr(f"flotta.{side}.watches.{module}.PAUSE_S", 0.01)


@pytest.fixture
async def watches() -> FakeWatches:
    made = FakeWatches(shards=2)
    for number in range(5):
        await made.change({b"web:%d" % number: b"1"})
    await made.change({b"other": b"1"})
    return made


@pytest.fixture
async def gateway(watches: FakeWatches) -> AsyncIterator[FakeGateway]:
    made = await FakeGateway(watches=watches).start()
    yield made
    await made.kill()


@pytest.fixture
async def client(gateway: FakeGateway) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(gateway.address, timeout_ms=2_000) as made:
        yield made


async def test_copy_starts_complete_and_follows_changes(client: AsyncClient, watches: FakeWatches) -> None:
    copy = await client.table("settings").live("web:")
    rows = {b"web:%d" % number: b"1" for number in range(5)}
    assert copy == rows and len(copy) == 5 and list(copy) == list(rows)
    assert (copy["web:0"], copy[b"web:0"], copy.get("web:9"), copy.get("web:9", 5)) == (b"1", b"1", None, 5)
    assert "web:0" in copy and b"other" not in copy and 5 not in copy
    with pytest.raises(KeyError, match="web:9"):
        copy["web:9"]
    with pytest.raises(flotta.InvalidArgumentError, match="key is 5"):
        copy.get(5)  # type: ignore[call-overload]
    before = copy.copy()
    await watches.change({b"web:0": None, b"web:8": b"2"})
    await until(lambda: "web:8" in copy)
    assert before == rows
    del rows[b"web:0"]
    assert copy == rows | {b"web:8": b"2"}
    assert dict(copy.items()) == dict(zip(copy.keys(), copy.values(), strict=True))
    assert 0 <= copy.silent_ms < 60_000


async def test_readers_see_all_rows_during_a_reload(client: AsyncClient, watches: FakeWatches) -> None:
    async with await client.live() as copy:
        await watches.forget()
        watches.script = [StatusCode.OUT_OF_RANGE, 2]
        seen: list[int] = []
        ending = asyncio.create_task(watches.end(StatusCode.OUT_OF_RANGE))
        await watches.change({b"last": b"2"})
        while "last" not in copy:
            seen.append(len(copy))
            await asyncio.sleep(0.001)
        await ending
        assert set(seen) <= {6} and copy == watches.rows
    with pytest.raises(flotta.UnavailableError, match="this copy was closed"):
        copy.get("last")
    await until(lambda: not watches.open)


async def test_copy_survives_the_loss_of_its_gateway(
    client: AsyncClient, gateway: FakeGateway, watches: FakeWatches
) -> None:
    copy = await client.live()
    port = gateway.port
    await gateway.kill()
    await watches.change({b"other": b"2"})
    assert copy["other"] == b"1"
    await gateway.start(port)
    await until(lambda: copy["other"] == b"2")


@pytest.mark.parametrize(
    ("code", "kind"),
    [(StatusCode.NOT_FOUND, flotta.NoTableError), (StatusCode.PERMISSION_DENIED, flotta.PermissionDeniedError)],
)
async def test_denied_copy_serves_nothing_until_access_returns(
    client: AsyncClient, watches: FakeWatches, code: StatusCode, kind: type[Exception]
) -> None:
    copy = await client.live()
    watches.script = [code] * 1_000
    await watches.end(code)

    def refuses() -> bool:
        try:
            copy.get("other")
        except kind:
            return True
        return False

    await until(refuses)
    with pytest.raises(kind):
        len(copy)
    with pytest.raises(kind):
        await client.live()
    await watches.change({b"other": None})
    watches.script.clear()
    await until(lambda: not refuses())
    assert copy == watches.rows


async def test_copy_survives_a_failing_token_callback(gateway: FakeGateway, watches: FakeWatches) -> None:
    troubles = [OSError("no token today")]

    def token() -> str:
        if troubles:
            raise troubles.pop()
        return "t"

    async with AsyncClient(gateway.address, token=token) as client:
        with pytest.raises(flotta.UnavailableError, match="OSError: no token today"):
            await client.live()
        copy = await client.live()
        troubles.append(OSError("no token today"))
        await watches.end(StatusCode.UNAVAILABLE)
        await until(lambda: not troubles)
        assert copy == watches.rows
        await watches.change({b"other": b"2"})
        await until(lambda: copy["other"] == b"2")


@pytest.mark.parametrize("has_gateway", [True, False])
async def test_copy_closes_with_its_client(
    client: AsyncClient, gateway: FakeGateway, watches: FakeWatches, has_gateway: bool
) -> None:
    copy = await client.live()
    if not has_gateway:
        await watches.forget()
        watches.script = [StatusCode.OUT_OF_RANGE] * 1_000
        await watches.end(StatusCode.OUT_OF_RANGE)
        await gateway.kill()
    await client.close()

    def is_over() -> bool:
        try:
            return copy.get("other") is None
        except flotta.UnavailableError as error:
            return "the client is closed" in str(error)

    await until(is_over)


async def test_initial_load_times_out(gateway: FakeGateway, watches: FakeWatches) -> None:
    watches.script = [StatusCode.UNAVAILABLE] * 1_000
    async with AsyncClient(gateway.address, timeout_ms=200) as client:
        with pytest.raises(flotta.UnavailableError, match=r"did not arrive within 2 s: .* as the test wants it"):
            await client.live(timeout_ms=2_000)
    assert not watches.open


@pytest.fixture
def served() -> Iterator[tuple[LoopThread, FakeGateway, FakeWatches]]:
    with LoopThread() as loop:
        watches = FakeWatches()
        gateway = loop.run(FakeGateway(watches=watches).start())
        yield loop, gateway, watches
        loop.run(gateway.kill())


def test_threads_read_whole_transactions(served: tuple[LoopThread, FakeGateway, FakeWatches]) -> None:
    loop, gateway, watches = served

    def write(number: int) -> dict[bytes, bytes | None]:
        return {b"a": b"%d" % number, b"b": b"%d" % number, b"only %d" % (number - 1): None, b"only %d" % number: b""}

    loop.run(watches.change(write(0)))
    with Client(gateway.address) as client, client.live() as copy:
        seen = set()
        for number in range(1, 200):
            loop.run(watches.change(write(number)))
            state = copy.copy()
            assert state[b"a"] == state[b"b"] and b"only %s" % state[b"a"] in state and len(state) == 3
            seen.add(state[b"a"])
        while copy["a"] != b"199":
            pass
        assert len(seen) > 1


class Halting(list[tuple[bytes, bytes | None]]):
    """Rows of a change. Another thread reads the copy once the change is half made."""

    def __init__(self, read: Callable[[], Any], *rows: tuple[bytes, bytes | None]) -> None:
        super().__init__(rows)
        self.found: list[Any] = []
        self._reader = threading.Thread(target=lambda: self.found.append(read()))

    def __iter__(self) -> Iterator[tuple[bytes, bytes | None]]:
        yield self[0]
        self._reader.start()
        self._reader.join(0.2)
        yield from self[1:]

    def end(self) -> list[Any]:
        self._reader.join(30)
        return self.found


def test_row_count_reflects_whole_transactions() -> None:
    copy = LiveRows(AS_BYTES)
    copy._apply(flotta.Change(revision=1, time_ms=0, rows=[(b"a", b"1")], cleared=[]))
    renamed = Halting(lambda: len(copy), (b"a", None), (b"b", b"1"))
    copy._apply(flotta.Change(revision=2, time_ms=0, rows=renamed, cleared=[]))
    assert renamed.end() == [1]


@pytest.mark.parametrize(
    ("read", "value"),
    [
        (lambda copy: copy["b"], b"2"),
        (lambda copy: copy.get("b"), b"2"),
        (lambda copy: "b" in copy, True),
    ],
    ids=["item", "get", "in"],
)
def test_atomically_deleted_and_rewritten_key_never_disappears(
    read: Callable[[LiveRows[bytes]], Any], value: Any
) -> None:
    copy = LiveRows(AS_BYTES)
    copy._apply(flotta.Change(revision=1, time_ms=0, rows=[(b"a", b"1"), (b"b", b"1")], cleared=[]))
    replaced = Halting(lambda: read(copy), (b"a", b"2"), (b"b", b"2"))
    copy._apply(flotta.Change(revision=2, time_ms=0, rows=replaced, cleared=[(b"", None)]))
    assert replaced.end() == [value]


def test_signal_handler_can_read_a_copy_during_an_update() -> None:
    copy, found = LiveRows(AS_BYTES), list[bytes | None]()

    class Interrupted(list[tuple[bytes, bytes | None]]):
        def __iter__(self) -> Iterator[tuple[bytes, bytes | None]]:
            yield b"a", b"1"
            signal.raise_signal(signal.SIGUSR1)

    before = signal.signal(signal.SIGUSR1, lambda *_: found.append(copy.get("a")))
    try:
        copy._apply(flotta.Change(revision=1, time_ms=0, rows=Interrupted(), cleared=[]))
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert found == [b"1"]


def test_a_namespace_has_copies_with_its_own_keys_and_errors(
    served: tuple[LoopThread, FakeGateway, FakeWatches],
) -> None:
    loop, gateway, watches = served
    loop.run(watches.change({b"config/timeout": b"30", b"config/\xc3\xb6": b"1", b"\xffl\x00jobs": b"a lock"}))
    with primatomic.Client(gateway.address) as client:
        copy = client.live("my-app")
        assert copy == {"config/timeout": b"30", "config/ö": b"1"}
        assert copy["config/timeout"] == b"30" and watches.seen[0].table == "ns/my-app"
        loop.run(watches.change({b"\xffl\x00jobs": None, b"config/timeout": b"60"}))
        while copy["config/timeout"] != b"60":
            pass
        assert len(copy) == 2
        watches.script = [StatusCode.NOT_FOUND] * 2
        with pytest.raises(primatomic.PermissionDenied, match="there is no such namespace for this credential"):
            client.live("other")
        loop.run(watches.end(StatusCode.NOT_FOUND))
        with pytest.raises(primatomic.PermissionDenied):
            while True:
                copy.get("config/timeout")
        with pytest.raises(primatomic.InvalidArgument, match="prefix is 5"):
            client.live("my-app", 5)  # type: ignore[arg-type]
    with pytest.raises(primatomic.Unavailable, match="the client is closed"):
        client.live("my-app")


async def test_callback_gets_the_keys_of_deleted_ranges_and_reloads(client: AsyncClient, watches: FakeWatches) -> None:
    async with await client.live() as copy:
        followed: dict[bytes, bytes | None] = dict(copy.copy())
        copy.on_change(lambda change: followed.update(change.rows))
        await watches.change({b"web:1": b"2"}, clear=[(b"web:", b"web;")])
        await until(lambda: followed[b"web:1"] == b"2")
        assert {key: value for key, value in followed.items() if value} == copy.copy()
        assert None in followed.values()
        watches.rows.pop(b"other")
        await watches.forget()
        await watches.end(StatusCode.OUT_OF_RANGE)
        await until(lambda: followed[b"other"] is None)


@pytest.mark.parametrize(("bound", "problem"), [(0, "more than 0"), (99, "100 or more"), ("1", "whole number")])
async def test_invalid_bound_is_refused(client: AsyncClient, bound: Any, problem: str) -> None:
    with pytest.raises(flotta.InvalidArgumentError, match=f"max_staleness_ms.*{problem}"):
        await client.live(max_staleness_ms=bound)


async def test_bound_needs_a_gateway_that_can_prove_it(client: AsyncClient) -> None:
    with pytest.raises(flotta.InvalidArgumentError) as refused:
        await client.live(max_staleness_ms=1_000)
    assert refused.value.reason == flotta.ErrorReason.UPGRADE_REQUIRED
