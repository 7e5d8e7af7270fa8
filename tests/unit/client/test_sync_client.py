"""The blocking client follows its source, and works with threads."""

from __future__ import annotations

import ast
import re
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import flotta
import grpc
import pytest
from flotta import Client, Consistency, Delete, Entry, Get, Put
from flotta_proto.kvdb import gateway_pb2 as gw

from scripts.generate import sync_client
from tests.harness.client.fake_gateway import FakeGateway
from tests.harness.loop_thread import LoopThread

UNREACHABLE = "127.0.0.1:1"
BUSY = gw.Status(code=gw.Status.RATE_LIMITED, message="busy", retry_after_ms=30)


@pytest.fixture
def gateway() -> Iterator[FakeGateway]:
    with LoopThread() as loop:
        gateway = loop.run(FakeGateway().start())
        yield gateway
        loop.run(gateway.kill())


@pytest.fixture
def client(gateway: FakeGateway) -> Iterator[Client]:
    with Client(gateway.address, timeout_ms=2_000) as client:
        yield client


def modules(folder: Path) -> dict[str, str]:
    return {path.relative_to(folder).as_posix(): path.read_text("utf-8") for path in folder.rglob("*.py")}


def test_both_sides_have_the_same_modules() -> None:
    assert modules(sync_client.PACKAGE / "_sync").keys() == modules(sync_client.PACKAGE / "_async").keys()


def test_generation_follows_edits_and_keeps_modules_written_by_hand(tmp_path: Path) -> None:
    for side in ("_async", "_sync"):
        (tmp_path / side).mkdir()
        (tmp_path / side / "connection.py").write_text(f"# by hand for {side}")
    (tmp_path / "_sync/draft.py").write_text("# by hand")
    by_hand = modules(tmp_path / "_sync")
    source = tmp_path / "_async/rows.py"
    for call in ("read", "load"):
        source.write_text(f"async def get(client: AsyncClient): await client.{call}()")
        sync_client.generate(tmp_path)
        assert modules(tmp_path / "_sync")["rows.py"].splitlines()[1:] == [f"def get(client: Client): client.{call}()"]
    source.unlink()
    sync_client.generate(tmp_path)
    assert modules(tmp_path / "_sync") == by_hand


def test_git_ignores_all_but_the_modules_written_by_hand() -> None:
    ignored = (sync_client.PACKAGE.parents[2] / ".gitignore").read_text("utf-8")
    assert set(re.findall("^!clients/python/flotta/_sync/(.*)", ignored, re.MULTILINE)) == sync_client.BY_HAND


def test_both_sides_have_the_same_primitives() -> None:
    def public_names(side: str) -> set[str]:
        tree = ast.parse((sync_client.PACKAGE / side / "primitives.py").read_text("utf-8"))
        named = {node.name for node in tree.body if isinstance(node, ast.ClassDef | ast.FunctionDef)}
        named |= {node.name for node in tree.body if isinstance(node, ast.AsyncFunctionDef)}
        for node in tree.body:
            if isinstance(node, ast.ImportFrom):
                named |= {alias.name for alias in node.names if alias.asname}
            if isinstance(node, ast.Assign):
                named |= {target.id for target in node.targets if isinstance(target, ast.Name)}
        return {name for name in named if not name.startswith("_")}

    assert public_names("_async") == public_names("_sync")


def test_nothing_asynchronous_is_left() -> None:
    for text in modules(sync_client.PACKAGE / "_sync").values():
        tree = ast.parse(text)
        kinds = (ast.AsyncFunctionDef, ast.Await, ast.AsyncFor, ast.AsyncWith)
        assert not [node for node in ast.walk(tree) if isinstance(node, kinds)]


def test_get_returns_what_was_put(client: Client) -> None:
    version = client.put("text", "wört")
    assert client.get(b"text") == Entry(b"text", "wört".encode(), version, 1000, 1000 + version, 0)
    head = client.get("text", consistency=Consistency.EVENTUAL, head_only=True)
    assert head is not None
    assert (head.value, head.version) == (b"", version)
    with pytest.raises(flotta.AlreadyExistsError):
        client.put("text", "again", if_absent=True)
    assert client.delete("text") == version + 1
    assert client.delete("text") is None
    assert client.get("text") is None


def test_batch_retries_temporary_rejections(client: Client, gateway: FakeGateway) -> None:
    gateway.script = [None, BUSY]
    results = client.batch([Put("a", "1"), Put("b", "2"), Get("a"), Delete("absent")])
    assert results == [1, 2, Entry(b"a", b"1", 1, 1000, 1001, 0), None]
    assert gateway.batches == [4, 1]


def test_lost_reply_is_retried_only_when_safe(client: Client, gateway: FakeGateway) -> None:
    gateway.script = [grpc.StatusCode.UNAVAILABLE]
    assert client.put("k", "v") == 1
    first, second = gateway.seen
    assert first.ctx.request_id == second.ctx.request_id != ""
    assert gateway.version == 1
    gateway.seen.clear()
    with Client(gateway.address, idempotent_writes=False) as plain:
        gateway.script = [grpc.StatusCode.UNAVAILABLE]
        with pytest.raises(flotta.OutcomeUnknownError):
            plain.put("k", "v")
    assert len(gateway.seen) == 1


def test_timeout_is_enforced(client: Client, gateway: FakeGateway) -> None:
    client.put("k", "v")  # connected
    gateway.script = ["hang"]
    with pytest.raises(flotta.OutcomeUnknownError, match=gateway.address):
        client.put("k", "v", timeout_ms=150)


def test_the_next_gateway_is_used_when_one_is_down(gateway: FakeGateway) -> None:
    with Client(UNREACHABLE, gateway.address, idempotent_writes=False) as client:
        assert client.put("k", "v") == 1
    with Client(UNREACHABLE, timeout_ms=300) as client, pytest.raises(flotta.UnavailableError, match=UNREACHABLE):
        client.put("k", "v")


def test_threads_share_a_client_and_its_connection(client: Client, gateway: FakeGateway) -> None:
    together = threading.Barrier(8)

    def write(number: int) -> int:
        together.wait(10)
        return client.put(f"k{number}", "v")

    with ThreadPoolExecutor(8) as pool:
        versions = list(pool.map(write, range(8)))
    assert sorted(versions) == list(range(1, 9))
    assert len(gateway.peers) == 1


def test_a_client_can_be_closed_twice(gateway: FakeGateway) -> None:
    client = Client(gateway.address)
    assert client.get("k") is None
    client.close()
    client.close()
