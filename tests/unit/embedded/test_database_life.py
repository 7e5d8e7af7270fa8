"""Embedded databases in real programs: forks, interrupts, and databases that are never closed."""

from __future__ import annotations

import asyncio
import shutil
import time
from pathlib import Path

import pytest
from flotta_consensus.snapshot_files import SnapshotCorrupt, SnapshotFiles
from flotta_embedded import AsyncDatabase, CannotStart, CommandError, CommandTxn, Database, DatabaseClosed, Registry

from scripts.free_ports import free_address
from tests.harness.embedded.embedded_nodes import shop
from tests.harness.embedded.embedded_programs import run

pytestmark = pytest.mark.slow


def test_forked_process_must_open_its_own_database(tmp_path: Path) -> None:
    program = """
        import os
        from flotta_embedded import Database, DatabaseClosed
        with Database("db") as db:
            db.put(b"k", b"v")
            child = os.fork()
            if not child:
                for use in (lambda: db.put(b"k", b"w"), db.read, lambda: db.read("linearizable")):
                    try:
                        use()
                    except DatabaseClosed as error:
                        print("forked" in str(error), flush=True)
                db.close()
                os._exit(0)
            assert os.waitpid(child, 0)[1] == 0
            with db.read() as now:
                print(now.get(b"k"))
    """
    assert run(tmp_path, program) == "True\nTrue\nTrue\nb'v'\n"


def test_native_fork_is_refused_before_reading_or_starting_a_thread(tmp_path: Path) -> None:
    """In such a child, a second thread can deadlock on the GIL that it inherited."""
    program = """
        import asyncio, os, threading
        from tests.harness.client import c_fork
        from flotta_embedded import AsyncDatabase, CannotStart, Database, DatabaseClosed

        def use_in_child(*uses):
            for use in uses:
                child = c_fork.fork()
                if not child:
                    threading.Thread.start = lambda thread: os._exit(7)
                    try:
                        use()
                    except (CannotStart, DatabaseClosed) as error:
                        print("forked" in str(error), flush=True)
                    os._exit(0)
                assert os.waitpid(child, 0)[1] == 0, "the child started a thread"

        async def main():
            async with AsyncDatabase("db") as db:
                use_in_child(db.snapshot_now, lambda: Database("other"))
                await db.put(b"k", b"v")
                with db.snapshot_now() as now:
                    print(now.get(b"k"))

        asyncio.run(main())
    """
    assert run(tmp_path, program) == "True\nTrue\nb'v'\n"


def test_database_created_before_a_fork_can_start_after_it(tmp_path: Path) -> None:
    program = """
        import asyncio, os
        from flotta_embedded import AsyncDatabase
        db = AsyncDatabase("db")

        async def main():
            async with db:
                print(await db.put_if_absent(b"k", b"v"), flush=True)

        if not os.fork():
            asyncio.run(main())
            os._exit(0)
        assert os.wait()[1] == 0
    """
    assert run(tmp_path, program) == "True\n"


def test_forked_process_keeps_its_exit_code_and_output(tmp_path: Path) -> None:
    program = """
        import gc, os, sys
        from flotta_embedded import Database
        db = Database("db")
        db.put(b"k", b"v")
        for code in (0, 3):
            child = os.fork()
            if not child:
                if code:
                    del db
                    gc.collect()
                print("child", code)  # buffered until Python ends
                sys.exit(code)
            print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), flush=True)
        db.put(b"k", b"w")
        db.close()
    """
    assert run(tmp_path, program) == "child 0\n0\nchild 3\n3\n"


def test_exit_without_close_loses_nothing_and_prints_nothing(tmp_path: Path) -> None:
    program = """
        from flotta_embedded import Database
        db = Database("db")
        db.put(b"k", b"v")
        del db
        import gc; gc.collect()
        db = Database("db")
        with db.read() as now:
            print(now.get(b"k"))
        db.put(b"k", b"w")
    """
    assert run(tmp_path, program) == "b'v'\n"
    with Database(tmp_path / "db") as db, db.read() as now:
        assert now.get(b"k") == b"w"


def test_interrupted_start_releases_the_directory(tmp_path: Path) -> None:
    peers = {"a": "127.0.0.1:1", "b": "127.0.0.1:2"}
    program = f"""
        import os, signal, threading
        from flotta_embedded import Database
        signal.signal(signal.SIGINT, signal.default_int_handler)  # shells have background jobs ignore it
        threading.Timer(1, lambda: os.kill(os.getpid(), signal.SIGINT)).start()
        try:
            Database("db", node="a", peers={peers}, listen="127.0.0.1:0")
        except KeyboardInterrupt:
            print("interrupted")
        with Database("other") as db:
            db.put(b"k", b"v")
        try:
            Database("db", node="a", peers={peers}, listen="127.0.0.1:0", start_timeout_ms=2_000)
        except Exception as error:
            print(type(error).__name__, "waiting for b to answer" in str(error))
    """
    assert run(tmp_path, program) == "interrupted\nUnavailable True\n"


def test_error_says_that_this_process_has_the_directory_open(tmp_path: Path) -> None:
    with Database(tmp_path / "db"), pytest.raises(CannotStart, match="in use by this process: close it there"):
        Database(tmp_path / "db")


def test_folder_with_a_file_named_lock_is_left_untouched(tmp_path: Path) -> None:
    (tmp_path / "lock").write_text("my own notes")
    with pytest.raises(CannotStart, match="has a file 'lock' that is not Flotta's"):
        Database(tmp_path)
    assert (tmp_path / "lock").read_text() == "my own notes"


def test_command_must_use_its_transaction_instead_of_the_database(tmp_path: Path) -> None:
    registry = shop()
    results: list[Database] = []

    def nested(txn: CommandTxn) -> None:
        results[0].put(b"inner", b"v")

    registry.command("nested")(nested)
    registry.command("quick_nested", quick=True)(nested)
    with Database(tmp_path, registry=registry) as db:
        results.append(db)
        for name in ("nested", "quick_nested"):
            with pytest.raises(CommandError, match="cannot call the database that runs it"):
                db.command(name)
        with db.read() as now:
            assert now.get(b"inner") is None


def test_values_arrive_unchanged(tmp_path: Path) -> None:
    registry = shop()
    registry.command("echo")(lambda txn, value: txn.put(b"k", b"v") or value)
    row = {"sku": "S1", "price": 9.5, "name": "Tee", "stock": {3: [True, None, b"\x00"]}, "a": -(1 << 63)}
    with Database(tmp_path, registry=registry) as db:
        assert str(db.command("echo", row)) == str(row), "dicts keep their order"
        with pytest.raises(ValueError, match="more than 64 bits"):
            db.command("echo", [1 << 64])
        with pytest.raises(CommandError, match=r"its result has .* bytes; the limit is 1048576"):
            db.command("echo", [bytes(1 << 19)] * 2)


def test_request_id_cannot_be_reused_for_another_call(tmp_path: Path) -> None:
    with Database(tmp_path, registry=shop()) as db:
        assert db.command("count", b"a", request_id="order 1") == 1
        with pytest.raises(CommandError, match="REQUEST_ID_USED: request id 'order 1' was used for another call"):
            db.command("count", b"b", request_id="order 1")
        assert db.command("count", b"a", request_id="order 1") == 1


def test_many_rows_are_stored_atomically(tmp_path: Path) -> None:
    with Database(tmp_path, command_limit_ms=60_000) as db:  # a busy machine can need over a second
        db.put_many({b"%05d" % number: b"v" for number in range(5_000)}, table="imported")
        with pytest.raises(CommandError, match="wrote a value of"):
            db.put_many({b"big0": b"v", b"big1": bytes((16 << 20) + 1)}, table="imported")
        with pytest.raises(ValueError, match="in several calls"):
            db.put_many(((b"big%d" % number, bytes(1 << 20)) for number in range(21)), table="imported")
        with pytest.raises(TypeError, match="a key must be bytes, not str"):
            db.put_many([("k", b"v")], table="imported")  # type: ignore[list-item]
        with db.read() as now:
            assert sum(1 for _ in now.table("imported").scan()) == 5_000


def test_reads_continue_after_commands_that_write_nothing(tmp_path: Path) -> None:
    registry = shop()
    registry.command("look")(lambda txn: txn.get(b"k"))
    with Database(tmp_path, registry=registry) as db:
        for number in range(1, 21):
            assert db.command("count", b"k") == number
            assert db.command("look") == b"%d" % number
            with db.read(timeout_ms=2_000) as now:
                assert now.get(b"k") == b"%d" % number


async def test_loop_that_ended_without_close_can_be_cleaned_up(tmp_path: Path) -> None:
    client: list[AsyncDatabase] = []

    async def careless() -> None:
        client.append(AsyncDatabase(tmp_path))
        await client[0].start()
        await client[0].put(b"k", b"v")

    await asyncio.to_thread(asyncio.run, careless())
    await client[0].close()
    async with AsyncDatabase(tmp_path) as db, db.read() as now:
        assert now.get(b"k") == b"v"
    with pytest.raises(DatabaseClosed):
        await client[0].put(b"k", b"w")


@pytest.mark.parametrize(("lost", "text"), [("raft", "has the log of another state, or none"), ("state", "is gone")])
def test_incomplete_directory_is_refused(tmp_path: Path, lost: str, text: str) -> None:
    with Database(tmp_path / "data") as db:
        db.put(b"a", b"1")
    shutil.rmtree(tmp_path / "data" / lost)
    with pytest.raises(CannotStart, match=text), Database(tmp_path / "data"):
        raise AssertionError("it has started")


def test_missing_snapshot_prevents_startup_with_a_clear_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def prepare(files: SnapshotFiles, pending: object) -> None:
        raise SnapshotCorrupt("the log needs the snapshot at index 9, but its file is missing")

    monkeypatch.setattr(SnapshotFiles, "prepare", prepare)
    with pytest.raises(CannotStart, match="its file is missing"), Database(tmp_path / "data"):
        raise AssertionError("it has started")


def test_fork_cannot_open_a_database_if_its_parent_had_one(tmp_path: Path) -> None:
    program = """
        import os
        from flotta_embedded import CannotStart, Database

        def opened(name):
            child = os.fork()
            if not child:
                try:
                    with Database(name) as db:
                        db.put(b"k", b"v")
                    print("opened", flush=True)
                except CannotStart as error:
                    print("spawn" in str(error), flush=True)
                os._exit(0)
            assert os.waitpid(child, 0)[1] == 0

        opened("before")
        with Database("mine") as db:
            db.put(b"k", b"v")
        opened("after")
    """
    assert run(tmp_path, program) == "opened\nTrue\n"


def test_a_command_is_an_ordinary_function() -> None:
    registry = Registry()

    async def waits(txn: CommandTxn) -> None: ...

    def gives(txn: CommandTxn):
        yield 1

    async def streams(txn: CommandTxn):
        yield 1

    for handler in (waits, gives, streams):
        with pytest.raises(TypeError, match="must be an ordinary function"):
            registry.command("wrong")(handler)


async def test_a_database_that_was_closed_opens_again(tmp_path: Path) -> None:
    registry = Registry()

    @registry.command("slow")
    def slow(txn: CommandTxn) -> None:
        time.sleep(0.05)  # longer than the event loop waits for a command, so a thread runs it
        txn.put(b"times", b"%d" % (int(txn.get(b"times") or 0) + 1))

    db = AsyncDatabase(tmp_path, registry=registry)
    for number in range(1, 4):
        await db.start()
        with pytest.raises(RuntimeError, match="is already running"):
            await db.start()
        async with asyncio.timeout(60):
            await asyncio.gather(*(db.command("slow") for _ in range(3)))
        with db.snapshot_now() as now:
            assert now.get(b"times") == b"%d" % (3 * number)
        await db.close()


def test_databases_serve_threads_that_outlive_the_main_thread(tmp_path: Path) -> None:
    program = f"""
        import asyncio, threading
        from flotta_embedded import AsyncDatabase, Database
        db = Database("early")

        async def two_nodes():
            peers = {{"a": "{free_address()}", "b": "{free_address()}"}}
            nodes = [AsyncDatabase(name, node=name, peers=peers, election_timeout_ms=400) for name in peers]
            await asyncio.gather(*(node.start() for node in nodes))
            print([await node.put_if_absent(b"k", b"v") for node in nodes])
            await asyncio.gather(*(node.close() for node in nodes))

        def work():
            global late
            threading.main_thread().join()
            late = Database("late")
            for database in (db, late):
                print(database.put_if_absent(b"k", b"v"))
                database.compact()
            asyncio.run(two_nodes())

        threading.Thread(target=work).start()
    """
    assert run(tmp_path, program).split("\n") == ["True", "True", "[True, False]", ""]


@pytest.mark.parametrize(("limit", "files"), [(256, 128), (4096, 512)])
def test_database_leaves_descriptors_for_the_program(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limit: int, files: int
) -> None:
    monkeypatch.setattr("resource.getrlimit", lambda _: (limit, limit))
    with Database(tmp_path):
        assert f"max_open_files={files}" in max(tmp_path.glob("state/OPTIONS-*[0-9]")).read_text().split()
