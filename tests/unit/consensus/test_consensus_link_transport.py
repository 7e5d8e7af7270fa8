"""Links between Raft hosts, without a network: which peers are accepted, and the order of frames."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from flotta_cluster.features import FLOOR
from flotta_consensus import link_transport
from flotta_consensus.identity import DataDirectory, Identity
from flotta_consensus.levels import LEVEL
from flotta_consensus.link_transport import LinkTransport
from flotta_consensus.peer_identity import stream_metadata, to_message
from flotta_consensus.peer_link import PURPOSE, FrameQueue, PeerLinkOptions
from flotta_consensus.raft_service import NOT_READY, STOPPING, WRONG_TOKEN
from flotta_proto.flotta import raft_pb2
from flotta_runtime.links import Links, hello_of, metadata_of
from flotta_runtime.rpc.turns import Turns

from tests.harness.network.fake_hub import FakeHub
from tests.harness.waiting import until

FAST = PeerLinkOptions(backoff_first_ms=1, backoff_longest_ms=2)
HOST: Any = object()  # the hub is asked to attach it, and does not look at it
ATTACHED = ("attach", HOST)
TWO = Identity("node-2", "store-2", "c", 2)


class Inbox:
    def __init__(self) -> None:
        self.frames: list[bytes] = []
        self.lost: list[int] = []

    def receive(self, frame: bytes) -> None:
        self.frames.append(frame)

    def unreachable(self, node_num: int) -> None:
        self.lost.append(node_num)


class Setup:
    def __init__(self, root: Path) -> None:
        self.hub = FakeHub()
        hub: Any = self.hub
        self.links = Links(hub, Turns())
        self.directory = DataDirectory.open(root / "n1", "node-1")
        self.directory.adopt("c", 1)
        self.inbox = Inbox()
        self.reports: list[str] = []
        self.addresses = {2: "b:2"}
        self.transport = LinkTransport(
            self.directory, self.addresses.get, self.links, token="t", options=FAST, report=self.reports.append
        )
        self.tasks = [asyncio.create_task(self.links.run()), asyncio.create_task(self.transport.run())]

    async def connecting(self, attempt: int = 1) -> int:
        await until(lambda: len(self.hub.connects) >= attempt)
        return self.hub.connects[attempt - 1][0]

    def greeting(self, identity: Identity = TWO, known: str = "") -> bytes:
        return to_message(identity, known).SerializeToString()

    def hello(self, sender: Identity = TWO, to: int = 1, token: str = "t") -> bytes:
        return hello_of(stream_metadata(sender, to, token))


@pytest.fixture
async def setup(tmp_path: Path) -> AsyncIterator[Setup]:
    setup = Setup(tmp_path)
    setup.transport.attach(setup.inbox, tmp_path, HOST)
    await asyncio.sleep(0)
    yield setup
    for task in setup.tasks:
        task.cancel()
    await asyncio.gather(*setup.tasks, return_exceptions=True)
    setup.directory.close()
    setup.hub.release()


def test_a_queue_drops_the_oldest() -> None:
    queue = FrameQueue(10)
    assert queue.put(b"aaaa") and queue.put(b"bbbb")
    assert not queue.put(b"cccc")
    assert (queue.bytes, queue.pop(), queue.pop(), queue.pop(), queue.bytes) == (8, b"bbbb", b"cccc", b"", 0)
    assert queue.put(b"x" * 25) and queue.bytes == 25, "one that is too big for the queue still goes"
    assert not queue.put(b"y") and queue.pop() == b"y"
    assert queue.put(b"z")
    queue.clear()
    assert (queue.bytes, queue.pop()) == (0, b"")


# Links made here


async def test_queued_frames_are_sent_before_the_host_is_bound(setup: Setup) -> None:
    setup.transport.send(2, b"one")
    link = await setup.connecting()
    _, address, purpose, hello = setup.hub.connects[0]
    assert (address, purpose) == ("b:2", PURPOSE)
    identity = setup.directory.start.now
    assert metadata_of(hello) == dict(stream_metadata(setup.directory.identity, 2, "t", identity))
    setup.transport.send(2, b"two")
    assert setup.hub.sends == []
    setup.hub.up(link, setup.greeting())
    await until(lambda: len(setup.hub.raft) > 1)
    assert setup.hub.sent(link) == [b"one", b"two"]
    assert setup.hub.raft == [ATTACHED, ("bind", (link, 2))]
    assert setup.directory.peers.store_of_node("node-2") == "store-2"
    setup.transport.send(2, b"given out while it was bound")
    await until(lambda: len(setup.hub.sent(link)) == 3)
    assert setup.reports == [] and setup.inbox.lost == []


@pytest.mark.parametrize(
    ("greeting", "complaint"),
    [
        (to_message(Identity("node-2", "store-2", "other", 2)), "node-2 belongs to cluster 'other'"),
        (to_message(Identity("node-3", "store-3", "c", 3)), "node number 2 was expected, node-3 with number 3"),
        (to_message(TWO, "another-store"), "knows node-1 with store another-store"),
        (None, "an unreadable identity"),
    ],
)
async def test_wrong_peer_is_sent_nothing(setup: Setup, greeting: raft_pb2.Identity | None, complaint: str) -> None:
    setup.transport.send(2, b"secret")
    link = await setup.connecting()
    setup.hub.up(link, greeting.SerializeToString() if greeting is not None else b"\xff\xff")
    await until(lambda: link in setup.hub.closed)
    assert complaint in setup.hub.closed[link]
    setup.hub.down(link, "closed")
    await until(lambda: bool(setup.reports))
    assert complaint in setup.reports[0]
    assert setup.hub.sends == [] and setup.hub.raft == [ATTACHED]
    assert setup.inbox.lost == [2]


async def test_idle_link_is_checked_without_backoff(setup: Setup, monkeypatch: pytest.MonkeyPatch) -> None:
    setup.transport.meet([2])
    link = await setup.connecting()
    setup.hub.up(link, setup.greeting())
    await until(lambda: len(setup.hub.raft) > 1)
    setup.hub.down(link, "no answer")
    await until(lambda: bool(setup.inbox.lost))
    monkeypatch.setattr("flotta_consensus.peer_link.backoff", lambda *_: 3_600_000)
    monkeypatch.setattr("flotta_consensus.link_transport.CHECK_SECONDS", 0.001)
    setup.tasks.append(asyncio.create_task(setup.transport.check_links(lambda: [1, 2])))
    setup.hub.down(await setup.connecting(2), "no answer")
    await setup.connecting(3)
    assert setup.transport.unreachable_addresses() == ["b:2"]


@pytest.mark.parametrize("has_met", [True, False])
async def test_removed_peer_leaves_no_task(setup: Setup, has_met: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("flotta_consensus.link_transport.CHECK_SECONDS", 0.001)
    members = [1, 2]
    setup.tasks.append(asyncio.create_task(setup.transport.check_links(lambda: members)))
    await asyncio.sleep(0)
    before = asyncio.all_tasks()
    setup.transport.meet(members)
    link = await setup.connecting()
    if has_met:
        setup.hub.up(link, setup.greeting())
        await until(lambda: len(setup.hub.raft) > 1)
    members.remove(2)
    if not has_met:
        await until(lambda: link in setup.hub.closed)
    setup.hub.down(link, "it has exited")
    await until(lambda: asyncio.all_tasks() <= before)
    assert len(setup.hub.connects) == 1


async def test_peer_that_is_no_member_stays_while_it_is_used(setup: Setup) -> None:
    setup.transport.send(2, b"vote")
    link = await setup.connecting()
    setup.transport.forget_others([1])
    setup.hub.up(link, setup.greeting())
    await until(lambda: len(setup.hub.raft) > 1)
    setup.transport.forget_others([1])
    assert setup.hub.sent(link) == [b"vote"]
    assert link not in setup.hub.closed


async def test_failure_is_reported_once_and_retried(setup: Setup) -> None:
    for attempt in range(1, 4):
        setup.transport.send(2, b"x")
        setup.hub.refusal(await setup.connecting(attempt), "another cluster")
        await until(lambda attempt=attempt: len(setup.inbox.lost) == attempt)
    assert setup.reports == ["node number 2 at b:2: another cluster"]
    setup.transport.send(2, b"x")
    link = await setup.connecting(4)
    setup.hub.up(link, setup.greeting())
    await until(lambda: len(setup.hub.raft) > 1)
    setup.hub.down(link, "another cluster")
    await until(lambda: len(setup.reports) == 2)


async def test_dead_link_reconnects_when_there_is_something_to_send(setup: Setup) -> None:
    setup.transport.send(2, b"x")
    link = await setup.connecting()
    setup.hub.up(link, setup.greeting())
    await until(lambda: len(setup.hub.raft) > 1)
    setup.hub.down(link, "cut")
    await until(lambda: setup.inbox.lost == [2])
    setup.transport.send(2, b"again")
    link = await setup.connecting(2)
    setup.hub.up(link, setup.greeting())
    await until(lambda: setup.hub.sent(link) == [b"again"])


async def test_link_lost_while_recording_its_peer_is_not_bound(setup: Setup) -> None:
    setup.transport.send(2, b"x")
    link = await setup.connecting()
    setup.hub.up(link, setup.greeting())
    setup.hub.down(link, "cut")
    await until(lambda: setup.inbox.lost == [2])
    assert setup.hub.raft == [ATTACHED] and setup.hub.sends == []


async def test_unrecordable_peer_is_sent_nothing_and_retried(setup: Setup, monkeypatch: pytest.MonkeyPatch) -> None:
    """The disk is full: that ends the connection, and no more."""

    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as disk:
        disk.setattr(type(setup.directory.peers), "record", full)
        setup.transport.send(2, b"x")
        link = await setup.connecting()
        setup.hub.up(link, setup.greeting())
        await until(lambda: link in setup.hub.closed)
        setup.hub.down(link, "closed")
        await until(lambda: setup.inbox.lost == [2])
    assert "No space left" in setup.reports[0]
    assert setup.hub.sends == [] and setup.hub.raft == [ATTACHED]
    setup.transport.send(2, b"again")
    link = await setup.connecting(2)
    setup.hub.up(link, setup.greeting())
    await until(lambda: setup.hub.sent(link) == [b"again"])


# Links of peers


async def test_peer_is_accepted_and_its_first_frames_are_delivered(setup: Setup) -> None:
    setup.hub.hello(7, PURPOSE, setup.hello())
    await until(lambda: 7 in setup.hub.accepted)
    assert setup.hub.raft == [ATTACHED, ("accept", (7, 2))]
    identity = raft_pb2.Identity.FromString(setup.hub.accepted[7])
    assert (identity.node_id, identity.node_num, identity.known_store_id) == ("node-1", 1, "store-2")
    setup.hub.frame(7, b"frame")
    await until(lambda: setup.inbox.frames == [b"frame"])


async def test_peers_report_their_release_level(setup: Setup) -> None:
    levels = setup.transport.levels
    assert (levels.by_name(), levels.least((1, 2))) == ({"node-1": LEVEL}, FLOOR), "of node-2 nothing is known"
    setup.hub.hello(7, PURPOSE, setup.hello())
    await until(lambda: 7 in setup.hub.accepted)
    assert (levels.by_name(), levels.least((1, 2))) == ({"node-1": LEVEL, "node-2": LEVEL}, LEVEL)
    says = dict(stream_metadata(TWO, 1, "t")) | {"x-flotta-release-level": str(FLOOR)}
    setup.hub.hello(8, PURPOSE, hello_of(says.items()))
    await until(lambda: 8 in setup.hub.accepted)
    assert (levels.by_name()["node-2"], levels.least((1, 2)), setup.directory.peers.level_of(2)) == (FLOOR,) * 3


@pytest.mark.parametrize("level", [None, "many", str(FLOOR - 1)])
async def test_peer_below_the_floor_is_refused_and_not_recorded(setup: Setup, level: str | None) -> None:
    says = {name: value for name, value in stream_metadata(TWO, 1, "t") if name != "x-flotta-release-level"}
    if level is not None:
        says["x-flotta-release-level"] = level
    setup.hub.hello(7, PURPOSE, hello_of(says.items()))
    await until(lambda: 7 in setup.hub.refused)
    assert "node-2 runs a release before" in str(setup.hub.refused[7])
    assert setup.directory.peers.numbers() == ()


@pytest.mark.parametrize(
    ("hello", "reason"),
    [
        (hello_of(stream_metadata(TWO, 1, "guess")), WRONG_TOKEN),
        (hello_of(stream_metadata(TWO, 1, "")), WRONG_TOKEN),
        (b"\xff", "the greeting cannot be read"),
        (hello_of(stream_metadata(TWO, 3, "t")), "this is node-1, number 1; the message was meant for '3'"),
        (hello_of(stream_metadata(Identity("node-2", "s", "other", 2), 1, "t")), "node-2 belongs to cluster 'other'"),
    ],
)
async def test_invalid_peers_are_refused(setup: Setup, hello: bytes, reason: str) -> None:
    setup.hub.hello(7, PURPOSE, hello)
    await until(lambda: 7 in setup.hub.refused)
    assert reason in setup.hub.refused[7]
    assert setup.hub.accepted == {} and setup.hub.raft == [ATTACHED]


async def test_wiped_node_is_refused_on_return(setup: Setup) -> None:
    setup.hub.hello(7, PURPOSE, setup.hello())
    await until(lambda: 7 in setup.hub.accepted)
    setup.hub.hello(8, PURPOSE, setup.hello(Identity("node-2", "new-store", "c", 2)))
    await until(lambda: 8 in setup.hub.refused)
    assert "store" in setup.hub.refused[8]


async def test_peers_must_retry_before_attach_and_after_shutdown(setup: Setup, tmp_path: Path) -> None:
    setup.hub.hello(7, PURPOSE, setup.hello())
    await until(lambda: 7 in setup.hub.accepted)
    setup.transport.end_streams()
    assert setup.hub.closed == {7: STOPPING}
    setup.hub.down(7, "done")
    setup.hub.hello(8, PURPOSE, setup.hello())
    await until(lambda: setup.hub.refused == {8: NOT_READY})
    setup.transport.attach(setup.inbox, tmp_path, HOST)
    setup.hub.hello(9, PURPOSE, setup.hello())
    await until(lambda: 9 in setup.hub.accepted)
    setup.transport.detach()
    assert setup.hub.closed == {7: STOPPING, 9: STOPPING}
    assert setup.hub.raft[-1] == ("detach", None)


async def test_link_lost_while_recording_its_peer_is_forgotten(setup: Setup) -> None:
    setup.hub.hello(7, PURPOSE, setup.hello())
    setup.hub.down(7, "impatient")
    await until(lambda: setup.directory.peers.store_of_node("node-2") == "store-2")
    setup.hub.hello(8, PURPOSE, setup.hello())
    await until(lambda: 8 in setup.hub.accepted)
    assert setup.hub.raft == [ATTACHED, ("accept", (8, 2))]


async def test_peer_clocks_are_measured_against_the_local_monotonic_clock(tmp_path: Path, monkeypatch) -> None:
    """A new leader knows them before its first stamp: if its own clock is ahead, keys do not expire early."""
    hub_ms = 1_000
    local_ms = 61_000
    # Both clocks are frozen, because real ones may tick between two readings.
    monkeypatch.setattr(link_transport, "SYSTEM_CLOCK", SimpleNamespace(monotonic_ms=lambda: hub_ms))
    setup = Setup(tmp_path)
    setup.transport._monotonic_ms = lambda: local_ms
    setup.hub.clocks = [(2, 5_000_000, hub_ms)]
    # At once: the first stamp of a leader is held to the clocks of those who elected it.
    assert setup.transport.peer_clocks.walls_ms(local_ms + 70) == [5_000_070]
    setup.hub.clocks = [(2, 5_001_000, hub_ms + 100)]
    await until(lambda: setup.transport.peer_clocks.walls_ms(local_ms + 100) == [5_001_000])
    for task in setup.tasks:
        task.cancel()
    await asyncio.gather(*setup.tasks, return_exceptions=True)
    setup.directory.close()
    setup.hub.release()


async def test_peers_receive_the_injected_clock(setup: Setup) -> None:
    now_ms = setup.transport._monotonic_ms
    setup.transport._wall_ms = lambda: now_ms() + 5_000_000
    await until(lambda: abs(setup.hub.told_ahead_ms - 5_000_000) <= 1)
    setup.transport._wall_ms = lambda: -7  # before 1970 there is nothing to report
    await until(lambda: setup.hub.told_ahead_ms == 0)


async def test_link_arriving_during_shutdown_is_refused(setup: Setup) -> None:
    """The task group of `run` takes nothing more once its tasks have ended, a turn of the loop before `run` has."""
    ended = asyncio.TaskGroup()
    async with ended:
        pass
    setup.transport._tasks = ended
    setup.hub.hello(7, PURPOSE, setup.hello())
    await until(lambda: bool(setup.hub.refused))
    assert setup.hub.refused == {7: STOPPING}
    assert not setup.tasks[0].done(), "the links of the process keep running"
