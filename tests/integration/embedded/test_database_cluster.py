"""An embedded database with several nodes: each node takes commands, and each shows all changes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from flotta_embedded import (
    AsyncDatabase,
    CannotStart,
    CommandError,
    Database,
    DatabaseClosed,
    OutcomeUnknown,
    Unavailable,
)
from flotta_embedded.database import node_tasks
from flotta_embedded.database.epochs import Epochs
from flotta_embedded.database.layout import prefix_of
from flotta_embedded.database.node_tasks import compare_digests
from flotta_embedded.database.values import ARGUMENTS_BYTES_MAX
from flotta_proto.kvdb import kvstore_pb2, kvstore_pb2_grpc

from scripts.free_ports import free_address
from tests.harness.embedded.embedded_nodes import Nodes, shop
from tests.harness.network.certificates import Authority
from tests.harness.waiting import until


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("flotta_replica.node.formation._ASK_AGAIN_MS", 20)
    monkeypatch.setattr("flotta_replica.node.member_changes.LOOK_MS", 50)
    monkeypatch.setattr(node_tasks, "LOOK_S", 0.1)
    monkeypatch.setattr(node_tasks, "COMPARE_S", 0.2)


@pytest.fixture
async def three(tmp_path: Path) -> AsyncIterator[Nodes]:
    nodes = Nodes(tmp_path, "abcd", shop())
    await nodes.start("a", "b", "c")
    yield nodes
    await nodes.close()


async def test_any_node_accepts_a_command_and_reads_its_writes(three: Nodes) -> None:
    for number, db in enumerate(three.running.values(), start=1):
        assert await db.command("count", b"n") == number
        async with db.read("session") as now:
            assert now.get(b"n") == b"%d" % number
        assert await db.command_many([("count", b"m")] * 3) == [3 * number - 2, 3 * number - 1, 3 * number]
        with pytest.raises(CommandError, match="POOR"):
            await db.command("transfer", b"x", b"y", 1)
    for db in three.running.values():
        async with db.read() as now:
            assert now.get(b"n") == b"3"


async def test_unreadable_arguments_fail_only_their_own_command(three: Nodes) -> None:
    """MessagePack packs a tuple as a key, and cannot unpack it."""
    for number, db in enumerate(three.running.values(), start=1):
        wrong, right = db.command("count", {(1, 2): 3}), db.command("count", b"n")
        refusal, counted = await asyncio.gather(wrong, right, return_exceptions=True)
        assert isinstance(refusal, CommandError) and refusal.code == "FAILED"
        assert counted == number


async def test_every_node_accepts_the_same_arguments(three: Nodes) -> None:
    three.registry.command("measure", quick=True)(lambda txn, *values: len(values))
    largest = bytes(ARGUMENTS_BYTES_MAX - 6)
    deep: list[Any] = []
    for _ in range(1_023):  # msgpack 1.2 packs this as an argument, but cannot unpack it
        deep = [deep]
    for name in (three.leader(), three.followers()[0]):
        db = three.running[name]
        assert await db.command("measure", largest, timeout_ms=60_000) == 1
        for values in ([largest + b"x"], [largest, "text"], [deep]):
            with pytest.raises(ValueError, match=r"the limit is \d+"):
                await db.command("measure", *values)
            with pytest.raises(ValueError, match=r"the limit is \d+"):
                await db.command_many([("measure", *values)])
        for timeout_ms in (1 << 40, 60_000.5):
            assert await db.command("measure", timeout_ms=timeout_ms) == 0  # type: ignore[arg-type]


async def test_cluster_survives_leader_loss_without_running_commands_twice(three: Nodes) -> None:
    first = three.leader()
    callers = [three.running[name] for name in three.followers()]
    counting = [
        asyncio.create_task(callers[number % 2].command("count", b"n", timeout_ms=30_000)) for number in range(200)
    ]
    await asyncio.sleep(0.01)
    await three.stop(first)
    assert sorted([await count for count in counting]) == list(range(1, 201))
    await three.start(first, peers="abc")
    async with three.running[first].read("session") as now:
        assert now.get(b"n") == b"200"


async def test_a_node_joins_takes_over_and_another_one_leaves(three: Nodes) -> None:
    await three.running["a"].put(b"k", b"v")
    await three.running["a"].add_member("d", three.addresses["d"])
    await three.running["b"].add_member("d", three.addresses["d"])  # as when a notebook's cell runs again
    with pytest.raises(CommandError, match="d is a member already"):
        await three.running["b"].add_member("d", "127.0.0.1:1")
    await three.start("d", peers="ad")
    new = three.running["d"]
    await until(lambda: any(member.name == "d" and member.votes for member in new.members()), "the new node votes")

    async def has_taken_over() -> bool:
        """Raft gives up a transfer after an election timeout."""
        for db in three.running.values():
            if db.is_leader and db is not new:
                await db.transfer_leadership("d")
        return new.is_leader

    await until(has_taken_over, "the new node leads")
    await new.remove_member("a")
    await until(
        lambda: len(new.members()) == 3 and {member.name for member in new.members()} == set("bcd"), "a is gone"
    )
    gone = three.running.pop("a")
    with pytest.raises(DatabaseClosed, match="a was removed from the database"):
        while True:
            await gone.put(b"k", b"from the removed one")
            await asyncio.sleep(0.05)
    await gone.close()
    async with three.running["b"].read() as now:
        assert now.get(b"k") is not None


async def test_state_transfer_is_exact_despite_concurrent_writes(three: Nodes) -> None:
    """A newcomer gets all of it at once, and what came meanwhile."""
    db, done = three.running["a"], asyncio.Event()

    async def counting() -> int:
        while not done.is_set():
            last = await db.command("count", b"n")
        return int(last)

    counters = [asyncio.create_task(counting()) for _ in range(20)]
    await db.add_member("d", three.addresses["d"])
    await three.start("d", peers="ad")
    await asyncio.sleep(0.3)
    done.set()
    last = max([await counter for counter in counters])
    assert last > 20
    for node in three.running.values():
        async with node.read() as now:
            assert now.get(b"n") == b"%d" % last


async def test_each_barrier_returns_a_later_readable_revision(three: Nodes) -> None:
    follower = three.running[three.followers()[0]]
    revision = await follower.barrier()
    later = await three.running[three.leader()].barrier()
    assert later > revision  # by one, unless the leader changed in between
    async with follower.read("session", after=later) as now:
        assert now.revision >= later


async def test_one_node_grows_to_three_and_keeps_what_it_had(tmp_path: Path) -> None:
    async with AsyncDatabase(tmp_path / "a", node="a", registry=shop()) as alone:
        assert await alone.command("count", b"n") == 1
    nodes = Nodes(tmp_path, "abc", shop())
    await nodes.start("a")
    for name in "bc":
        await nodes.running["a"].add_member(name, nodes.addresses[name])
        await nodes.start(name, peers=("a", name))
    await until(lambda: sum(member.votes for member in nodes.running["a"].members()) == 3, "all vote")
    assert await nodes.running["c"].command("count", b"n") == 2
    await nodes.stop("a")
    assert await nodes.running["b"].command("count", b"n") == 3
    await nodes.close()


async def test_unknown_and_wiped_nodes_are_not_admitted(three: Nodes) -> None:
    outsider = three.make("d", "abd")
    outsider._start_timeout_ms = 3_000
    with pytest.raises(Unavailable, match=r"d is no member yet: call add_member\('d', …\)"):
        await outsider.start()
    await three.stop("c")
    (three.folder / "c").rename(three.folder / "lost")
    again = three.make("c", "abc")
    with pytest.raises(CannotStart, match=r"knows c with another data directory.*remove_member\('c'\)"):
        await again.start()


async def test_a_directory_of_another_database_is_refused(three: Nodes, tmp_path: Path) -> None:
    peers = {"c": three.addresses["c"]}
    async with AsyncDatabase(tmp_path / "elsewhere", node="d", peers={"d": three.addresses["d"]}):
        pass
    foreign = AsyncDatabase(tmp_path / "elsewhere", node="d", peers={**peers, "d": three.addresses["d"]})
    with pytest.raises(CannotStart, match=r"c belongs to cluster .*, the data directory of d to cluster"):
        await foreign.start()


async def test_error_names_the_port_in_use(tmp_path: Path) -> None:
    address = free_address()
    async with AsyncDatabase(tmp_path / "a", node="a", peers={"a": address}):
        with pytest.raises(CannotStart, match=address.rpartition(":")[2]):
            await AsyncDatabase(tmp_path / "other", node="other", peers={"other": address}).start()


def test_blocking_read_sees_the_writes_of_other_nodes_once_there_are_any(tmp_path: Path) -> None:
    peers = Nodes(tmp_path, "ab", shop()).addresses
    with Database(tmp_path / "a", node="a", peers={"a": peers["a"]}) as first:
        first.add_member("b", peers["b"])
        with Database(tmp_path / "b", node="b", peers=peers) as second:
            for number in range(50):
                for writer, reader in ((first, second), (second, first)):
                    value = b"%d %d" % (number, writer is first)
                    writer.put(b"session", value)
                    with reader.read() as now:
                        assert now.get(b"session") == value


async def test_calls_fail_without_a_quorum(three: Nodes) -> None:
    left = three.running[three.followers()[0]]
    for name in [name for name, db in three.running.items() if db is not left]:
        await three.stop(name)
    with pytest.raises((Unavailable, OutcomeUnknown)):  # it may have been made the leader, and have it in its log
        await left.command("count", b"n", timeout_ms=300)
    with pytest.raises(Unavailable, match="current"):
        await left.read(timeout_ms=300).__aenter__()
    for consistency in ("session", "stale"):
        async with left.read(consistency) as now:
            assert now.get(b"n") is None


async def test_last_node_recovers_alone_and_others_join_it(three: Nodes) -> None:
    """The directories of the two others are lost."""
    db = three.running[three.leader()]
    assert await db.command("count", b"n") == 1
    last = three.followers()[0]
    async with three.running[last].read() as now:
        assert now.get(b"n") == b"1"
    for name in list(three.running):
        await three.stop(name)
    waiting = three.make(last, "abc")
    waiting._start_timeout_ms = 500
    with pytest.raises(Unavailable, match="if most of the nodes are permanently lost, see `unsafe_survivor`"):
        await waiting.start()
    three.options["unsafe_survivor"] = True
    await three.start(last, peers="abc")
    survivor = three.running[last]
    assert [member.name for member in survivor.members()] == [last]
    assert await survivor.command("count", b"n") == 2
    await three.stop(last)
    three.options.clear()
    await three.start(last, peers="abc")
    survivor = three.running[last]
    await survivor.add_member("d", three.addresses["d"])
    await three.start("d", peers=(last, "d"))
    assert await three.running["d"].command("count", b"n") == 3
    await until(lambda: all(member.votes for member in survivor.members()), "the new node votes")


async def test_node_cannot_continue_alone_beside_a_running_majority(three: Nodes) -> None:
    await three.stop("a")
    await three.running["b"].barrier()
    three.options["unsafe_survivor"] = True
    with pytest.raises(CannotStart, match="unsafe_survivor would split the database"):
        await three.make("a", "abc").start()
    for name, error in (("node 2", ValueError), (2, TypeError)):
        with pytest.raises(error):
            await three.running["b"].add_member(name, three.addresses["d"])


async def test_node_that_diverges_from_the_majority_takes_itself_out(three: Nodes) -> None:
    """A row that its disk changed, and that the next write replaces."""
    await three.running["a"].put(b"row", b"right")
    wrong = three.followers()[0]
    core = three.running[wrong]._core
    assert core is not None
    core.machine._engine.write(core.machine._space, [(prefix_of("") + b"row", b"wrong")], ())
    writer = three.running[three.leader()]
    for _ in range(130):
        await writer.put(b"row", b"next")
    await until(lambda: three.running[wrong]._node is None or three.running[wrong]._node.ended, "it has ended")
    with pytest.raises(DatabaseClosed, match=f"{wrong} differs from the majority.*since a revision between"):
        await three.running[wrong].put(b"k", b"v")
    assert await writer.command("count", b"n") == 1
    await three.stop(wrong)
    with pytest.raises(CannotStart, match="remove this node, and add it again"):
        await three.make(wrong, "abc").start()


def test_only_a_majority_can_declare_a_node_diverged() -> None:
    first, second = {64: b"a", 128: b"b"}, {64: b"a", 128: b"c"}
    assert compare_digests(first, [first, first], 3, Epochs()) == ("", False)
    assert compare_digests(first, [{}, {}], 3, Epochs()) == ("", False)
    assert compare_digests(first, [second], 2, Epochs()) == (
        "the states of the nodes have differed since a revision between 65 and 128",
        False,
    )
    assert compare_digests(first, [second, second], 3, Epochs()).is_out
    assert not compare_digests(first, [second, second], 5, Epochs()).is_out


async def test_database_and_program_services_share_one_tls_port(tmp_path: Path) -> None:
    class Greeter(kvstore_pb2_grpc.KVServiceServicer):
        async def Ping(self, request: kvstore_pb2.PingRequest, context: Any) -> kvstore_pb2.PingResponse:
            return kvstore_pb2.PingResponse(node_id="mine")

    authority = Authority(tmp_path / "ca")
    files = authority.files(authority.sign("node"), mutual=True)
    service = (kvstore_pb2_grpc.add_KVServiceServicer_to_server, Greeter(), "kvdb.kvstore.KVService")
    nodes = Nodes(tmp_path, "ab", shop(), tls=files, token="a secret", services=[service])
    await nodes.start("a", "b")
    assert await nodes.running[nodes.followers()[0]].command("count", b"n") == 1
    pair = authority.sign("client")
    credentials = grpc.ssl_channel_credentials(
        authority.cert.read_bytes(), pair.key.read_bytes(), pair.cert.read_bytes()
    )
    async with grpc.aio.secure_channel(nodes.addresses["a"], credentials) as channel:
        ping = kvstore_pb2_grpc.KVServiceStub(channel).Ping
        with pytest.raises(grpc.aio.AioRpcError, match="UNAUTHENTICATED"):
            await ping(kvstore_pb2.PingRequest(), timeout=10)
        answer = await ping(kvstore_pb2.PingRequest(), timeout=10, metadata=(("x-kvdb-internal-token", "a secret"),))
    assert answer.node_id == "mine"
    await nodes.close()
