"""Commands of an embedded database with a single node: allowed ones, and those that break a rule."""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio
from flotta_embedded import (
    AsyncDatabase,
    CannotStart,
    CommandError,
    CommandTxn,
    CommandUnavailable,
    DatabaseClosed,
    Registry,
)

from tests.harness.embedded.embedded_nodes import shop

LIMIT_MS = 200


def mischief(registry: Registry) -> Registry:
    """What people write by mistake."""

    @registry.command("raises")
    def raises(txn: CommandTxn) -> None:
        txn.put(b"left", b"behind")
        raise KeyError("no such account")

    @registry.command("ends")
    def ends(txn: CommandTxn) -> None:
        txn.put(b"left", b"behind")
        raise SystemExit(3)

    @registry.command("loops")
    def loops(txn: CommandTxn) -> None:
        txn.put(b"left", b"behind")
        while True:
            pass

    @registry.command("hangs")
    def hangs(txn: CommandTxn) -> None:
        txn.put(b"left", b"behind")
        time.sleep(30)

    @registry.command("returns")
    def returns(txn: CommandTxn) -> object:
        txn.put(b"left", b"behind")
        return object()

    @registry.command("floods")
    def floods(txn: CommandTxn, caught: bool) -> None:
        try:
            for number in range(100):
                txn.put(b"%d" % number, bytes(1 << 20))
        except ValueError:
            if not caught:
                raise

    @registry.command("leaks")
    def leaks(txn: CommandTxn) -> None:
        leaked.append(txn)

    @registry.command("text")
    def text(txn: CommandTxn) -> None:
        txn.put("left", b"behind")  # type: ignore[arg-type]

    return registry


leaked: list[CommandTxn] = []


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def db(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[AsyncDatabase]:
    """One for all tests here; each has keys of its own."""
    path = tmp_path_factory.mktemp("database")
    async with AsyncDatabase(path, registry=mischief(shop()), command_limit_ms=LIMIT_MS) as client:
        yield client


together = pytest.mark.asyncio(loop_scope="module")


async def value(db: AsyncDatabase, key: bytes, table: str = "") -> bytes | None:
    async with db.read() as now:
        return now.table(table).get(key) if table else now.get(key)


@together
async def test_an_unqualified_name_is_the_newest_version(db: AsyncDatabase) -> None:
    await db.put(b"ann", b"10")
    assert await db.command("transfer", b"ann", b"bob", 4) == 6
    assert await db.command("transfer@2", b"ann", b"bob", 1) == 5
    assert await db.command("transfer@1", b"ann", b"bob", 1) == "the first version"
    assert await value(db, b"bob") == b"5"


@together
async def test_refused_command_reports_why_and_writes_nothing(db: AsyncDatabase) -> None:
    with pytest.raises(CommandError, match="POOR: nobody lacks 7") as caught:
        await db.command("transfer", b"nobody", b"bea", 7)
    assert (caught.value.code, caught.value.detail) == ("POOR", {"lacks": 7})
    assert await value(db, b"bea") is None


@pytest.mark.parametrize(
    ("name", "arguments", "sentence"),
    [
        ("raises", (), "raises@1 raised KeyError: 'no such account'"),
        ("ends", (), "ends@1 raised SystemExit: 3"),
        ("loops", (), f"loops@1 took more than {LIMIT_MS} ms"),
        ("returns", (), "returns@1 raised TypeError: can not serialize 'object' object; supported types are None"),
        ("floods", (False,), "wrote more than 20 MiB"),
        ("floods", (True,), "wrote more than 20 MiB"),
        ("text", (), "a key must be bytes, not str"),
        ("db.put", ("", b"", b"x"), "a key has 0 bytes; it must have 1 to 1024"),
        ("db.put", ("", b"k" * 1025, b"x"), "a key has 1025 bytes; it must have 1 to 1024"),
        ("db.put", ("", b"k", bytes((16 << 20) + 1)), "the limit is 16777216"),
        ("db.put", ("flotta.head", b"k", b"x"), "are reserved for the database"),
    ],
)
@together
async def test_failing_command_affects_only_its_own_call(
    db: AsyncDatabase, name: str, arguments: tuple[object, ...], sentence: str
) -> None:
    failing = asyncio.create_task(db.command(name, *arguments))
    beside = secrets.token_bytes(8)
    counted = [asyncio.create_task(db.command("count", beside)) for _ in range(3)]
    with pytest.raises(CommandError, match="FAILED") as caught:
        await failing
    assert sentence in caught.value.message
    assert [await total for total in counted] == [1, 2, 3]
    assert await value(db, b"left") is None


@together
async def test_command_that_hangs_outside_python_is_abandoned(db: AsyncDatabase) -> None:
    hanging = asyncio.create_task(db.command("hangs"))
    await asyncio.sleep(0.05)
    assert await db.command("count", b"while it hangs") == 1
    with pytest.raises(CommandError, match="hangs in native code"):
        await hanging


@together
async def test_invalid_call_fails_before_anything_is_logged(db: AsyncDatabase) -> None:
    revision = db.revision
    with pytest.raises(CommandUnavailable, match="the leader has no command 'transfer@3'; it has count@1"):
        await db.command("transfer@3", b"a", b"b", 1)
    with pytest.raises(CommandUnavailable, match="transfer@2 takes 3 arguments, not 1"):
        await db.command("transfer", b"a")
    with pytest.raises(TypeError, match="can not serialize 'object' object"):
        await db.command("count", object())
    assert db.revision == revision


@together
async def test_transaction_is_unusable_after_its_command_ends(db: AsyncDatabase) -> None:
    await db.command("leaks")
    for use in (lambda txn: txn.get(b"k"), lambda txn: txn.put(b"k", b"v"), lambda txn: txn.table("t").get(b"k")):
        with pytest.raises(RuntimeError, match="after its command had ended"):
            use(leaked[-1])


@together
async def test_same_request_id_runs_once(db: AsyncDatabase) -> None:
    assert await db.command("count", b"orders", request_id="order 17") == 1
    assert await db.command("count", b"orders", request_id="order 17") == 1
    assert await db.command("count", b"orders") == 2
    assert await db.outcome("order 17") == (1,)
    assert await db.outcome("order 18") is None
    for wrong in ("~1", "x" * 257):
        with pytest.raises(ValueError, match="request_id"):
            await db.command("count", b"orders", request_id=wrong)


@together
async def test_many_commands_in_one_call_have_an_answer_each(db: AsyncDatabase) -> None:
    requests = [("count", b"batch"), ("transfer", b"nobody", b"x", 1), ("no such",), ("count",), ("count", b"batch")]
    first, refused, missing, wrong, last = await db.command_many(requests)
    assert (first, last) == (1, 2)
    assert isinstance(refused, CommandError) and refused.code == "POOR"
    assert isinstance(missing, CommandUnavailable) and "no command 'no such'" in str(missing)
    assert isinstance(wrong, CommandUnavailable) and "takes 1 arguments, not 0" in str(wrong)
    assert await db.command_many([]) == []
    assert await db.command_many([("count", b"thousands")] * 3_000) == list(range(1, 3_001))
    with pytest.raises(ValueError, match="got 10001 commands; the limit is 10000 at once"):
        await db.command_many([("count", b"n")] * 10_001)


@together
async def test_concurrent_commands_run_serially(db: AsyncDatabase) -> None:
    counts = await asyncio.gather(*(db.command("count", b"many") for _ in range(2_000)))
    assert sorted(counts) == list(range(1, 2_001))


@together
async def test_built_in_commands_work(db: AsyncDatabase) -> None:
    """Each does what its name says, also where there is nothing yet."""
    key = b"builtin"
    assert not await db.remove(key)
    assert not await db.compare_and_remove(key, b"a")
    assert not await db.compare_and_swap(key, b"a", b"b")
    assert await value(db, key) is None
    assert await db.put_if_absent(key, b"a")
    assert not await db.put_if_absent(key, b"b")
    assert not await db.compare_and_swap(key, b"b", b"c")
    assert not await db.compare_and_swap(key, None, b"c")
    assert await value(db, key) == b"a"
    assert await db.compare_and_swap(key, b"a", b"a")
    assert not await db.compare_and_remove(key, b"b")
    assert await db.compare_and_remove(key, b"a")
    assert await db.compare_and_swap(key, None, b"d")
    assert await db.remove(key)
    assert await value(db, key) is None
    await db.put(key, b"e", table="drawer")
    assert (await value(db, key), await value(db, key, "drawer")) == (None, b"e")


def test_a_name_is_registered_once() -> None:
    registry = shop()
    with pytest.raises(ValueError, match="count@1 is registered twice"):
        registry.command("count")(lambda txn: None)
    for version in (1, 2):
        taken = Registry()
        taken.command("db.put", version=version)(lambda txn: None)
        with pytest.raises(ValueError, match=rf"db.put@{version} is one of the database's own"):
            AsyncDatabase("unused", registry=taken)


async def test_no_command_can_override_put(tmp_path: Path) -> None:
    registry = Registry()
    async with AsyncDatabase(tmp_path, registry=registry) as db:
        registry.command("db.put", version=2)(lambda txn, *given: None)
        await db.put(b"k", b"v")
        assert await value(db, b"k") == b"v"


def test_function_is_refused_as_a_registry() -> None:
    with pytest.raises(TypeError, match="registry is of type function; it must be a Registry"):
        AsyncDatabase("unused", registry=shop)  # type: ignore[arg-type]


async def test_state_and_outcomes_survive_a_restart(tmp_path: Path) -> None:
    async with AsyncDatabase(tmp_path, registry=shop()) as first:
        assert await first.command("count", b"n", request_id="once") == 1
        with pytest.raises(CannotStart, match="is already in use by this process"):
            await AsyncDatabase(tmp_path).start()
    with pytest.raises(DatabaseClosed, match=r"the database is closed: close\(\) was called"):
        await first.put(b"n", b"9")
    async with AsyncDatabase(tmp_path, registry=shop()) as again:
        assert await value(again, b"n") == b"1"
        assert await again.command("count", b"n", request_id="once") == 1
        assert await again.command("count", b"n") == 2
    with pytest.raises(CannotStart, match="belongs to node node-1, not to node other"):
        await AsyncDatabase(tmp_path, node="other").start()


@pytest.mark.parametrize(
    ("options", "sentence"),
    [
        ({"node": "a", "peers": {"b": "127.0.0.1:1"}}, "peers does not name this node, 'a'; it names 'b'"),
        ({"node": "a", "peers": {"a": "127.0.0.1"}}, "has no port"),
        ({"node": "a", "peers": {"a": "http://127.0.0.1:1"}}, "is a URL; it must be host:port"),
        ({"node": "a", "peers": {"a": "127.0.0.1:1", "b": "127.0.0.1:1"}}, "the same address twice"),
        ({"node": "a", "peers": {"a": "10.0.0.1:1"}}, "token is missing"),
        ({"node": "a", "peers": {"a": "10.0.0.1:1"}, "token": "t"}, "pass `tls=.*, or `insecure=True`"),
        ({"node": "a", "peers": {"a": "127.0.0.1:1"}, "listen": "0.0.0.0:1"}, "token is missing"),
        ({"open_services": ["my.Service"]}, "a list of names from `services`"),
        ({"node": "a b"}, "must be 1 to 128 letters"),
        ({"listen": "127.0.0.1:0"}, "name this node's address in `peers`"),
    ],
)
def test_invalid_options_are_reported_at_once(tmp_path: Path, options: dict[str, object], sentence: str) -> None:
    with pytest.raises(ValueError, match=sentence):
        AsyncDatabase(tmp_path, **options)  # type: ignore[arg-type]
    assert not list(tmp_path.iterdir())


async def test_revision_that_was_saved_as_text_is_refused(tmp_path: Path) -> None:
    async with AsyncDatabase(tmp_path) as database:
        saved = str(database.revision)
        with pytest.raises(TypeError, match="after must be a revision, which is an int, not str"):
            database.watch(after=saved)  # type: ignore[arg-type]
        with pytest.raises(TypeError, match="after must be a revision, which is an int, not str"):
            async with database.read(after=saved):  # type: ignore[arg-type]
                pass
