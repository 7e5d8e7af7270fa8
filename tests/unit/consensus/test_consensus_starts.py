"""Only one process uses a data directory: peers refuse copies and older states of it."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import shutil
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest
from flotta_consensus import durable_files, start_guard
from flotta_consensus.core.starts import Judgement, Start, StartError, judge, make_start, parse_start
from flotta_consensus.identity import DataDirectory, IdentityError, PeerBook
from flotta_consensus.peer_identity import PeerAnswer, own_message
from flotta_consensus.start_guard import StartGuard, Superseded
from flotta_proto.flotta import raft_pb2

SEVEN = Start(7, "a", "n:1")


@pytest.mark.parametrize(
    ("known", "shown", "judgement"),
    [
        (None, SEVEN, Judgement.RESTARTED),
        (SEVEN, None, Judgement.KNOWN),  # an earlier release shows nothing
        (SEVEN, SEVEN, Judgement.KNOWN),
        (SEVEN, Start(8, "a", "n:1"), Judgement.LATER),
        (SEVEN, Start(7, "a", "n:2"), Judgement.LATER),
        (SEVEN, Start(6, "a", "n:1"), Judgement.KNOWN),  # overtaken on its way
        (SEVEN, Start(5, "a", "n:1"), Judgement.OUTDATED),  # a machine that was set back while it ran
        (SEVEN, Start(8, "b", "n:1"), Judgement.RESTARTED),
        (SEVEN, Start(7, "b", "n:1"), Judgement.OUTDATED),
        (SEVEN, Start(2, "b", "n:1"), Judgement.OUTDATED),
    ],
)
def test_peer_compares_a_start_with_the_newest_known_one(
    known: Start | None, shown: Start | None, judgement: Judgement
) -> None:
    assert judge(known, shown) is judgement


def test_start_round_trips_as_text() -> None:
    for start in (SEVEN, Start(1, "b"), Start(3, "c", "[::1]:7000")):
        assert parse_start(start.encode()) == start
    assert parse_start("") is None and make_start(0, "") is None
    for text in ("x/a/", "7//n:1", "7/a b/n:1", f"{1 << 63}/a/", "0/a/", "7/" + "a" * 65, "-1/a/"):
        with pytest.raises(StartError):
            parse_start(text)


def test_each_start_persists_a_higher_number_before_announcing_it(tmp_path: Path) -> None:
    first = DataDirectory.open(tmp_path / "n", "node-1")
    first.start.listen_at("n:1")
    first.start.settle()
    first.start.raise_number()
    assert first.start.now.number == 2
    first.close()
    again = DataDirectory.open(tmp_path / "n", "node-1")
    assert (again.start.now.number, again.start.former_address) == (4, "n:1")
    assert again.start.now.start_id != first.start.now.start_id
    again.close()


@pytest.mark.parametrize("content", ["{", "[]", '{"format": 1}', '{"format": 1, "number": 0, "start_id": "a b"}'])
def test_unreadable_start_file_gives_safe_advice(tmp_path: Path, content: str) -> None:
    DataDirectory.open(tmp_path / "n", "node-1").close()
    (tmp_path / "n" / "start.json").write_text(content)
    with pytest.raises(
        IdentityError, match=r"start\.json cannot be read: .*; make it readable, or recover the process"
    ) as caught:
        DataDirectory.open(tmp_path / "n", "node-1")
    assert "do not delete the file" in str(caught.value)
    (tmp_path / "n" / "start.json").write_text('{"format": 2}')
    with pytest.raises(IdentityError, match=r"start\.json has a format that this release does not know"):
        DataDirectory.open(tmp_path / "n", "node-1")


def test_start_counts_only_once_peers_can_see_it(tmp_path: Path) -> None:
    """A copy beside its original cannot bind their port, and is started again and again."""
    for _ in range(5):
        directory = DataDirectory.open(tmp_path / "n", "node-1")
        assert directory.start.now.number == 1
        directory.close()
    counted = DataDirectory.open(tmp_path / "n", "node-1")
    counted.start.listen_at("n:1")
    counted.close()
    after = DataDirectory.open(tmp_path / "n", "node-1")
    assert after.start.now.number == 3
    after.start.listen_at("n:1")
    after.start.withdraw()
    after.start.raise_number()  # its minute had just passed
    after.close()
    again = DataDirectory.open(tmp_path / "n", "node-1")
    assert again.start.now.number == 3, "a refused start does not count"
    again.close()


def test_peers_that_identify_concurrently_are_all_recorded(tmp_path: Path) -> None:
    numbers = range(1, 9)
    peers = PeerBook(tmp_path / "peers.json")
    for number in numbers:
        peers.record(number, f"node-{number}", f"store-{number}")
    with ThreadPoolExecutor(2 * len(numbers)) as threads:
        starts = [threads.submit(peers.update, number, start=Start(7, "a", f"n{number}:1")) for number in numbers]
        others = [threads.submit(peers.record, 10 + number, f"new-{number}", f"store-{number}") for number in numbers]
        for start in (*starts, *others):
            start.result()
    for book in (peers, PeerBook(tmp_path / "peers.json")):
        assert all(book.start_of(number) == Start(7, "a", f"n{number}:1") for number in numbers)
        assert len(book.numbers()) == 2 * len(numbers)


class GuardedDirectories:
    """Data directories whose processes ask each other without a network."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.at: dict[str, tuple[DataDirectory, StartGuard]] = {}
        self.addresses: dict[int, str] = {}
        self.cut: set[frozenset[str]] = set()  # addresses that do not reach each other
        self.asked: Counter[str] = Counter()  # questions, by the address of the process that asks
        self.links: set[tuple[int, str]] = set()  # from a node to an address
        self.restarts: dict[str, list[int]] = {}  # the nodes that the process at an address saw restart

    def start(self, name: str, number: int, address: str, folder: str = "") -> StartGuard:
        directory = DataDirectory.open(self.root / (folder or name), name)
        directory.adopt("c", number)
        directory.start.listen_at(address)
        self.restarts[address] = []
        guard = StartGuard(
            directory,
            self.addresses.get,
            partial(self.identify, address),
            restarted=self.restarts[address].append,
            is_linked=lambda node_num: (node_num, address) in self.links,
        )
        self.at[address] = directory, guard
        self.addresses.setdefault(number, address)
        return guard

    def stop(self, address: str) -> None:
        self.at.pop(address)[0].close()

    def copy(self, name: str, to: str) -> None:
        shutil.copytree(self.root / name, self.root / to)

    def introduce(self) -> None:
        """As links do."""
        for directory, _ in self.at.values():
            for other, _ in self.at.values():
                if other is not directory:
                    identity = other.identity
                    directory.peers.record(identity.node_num, identity.node_id, identity.store_id)

    async def identify(self, own: str, address: str, said: raft_pb2.Identity, timeout_ms: int) -> PeerAnswer | None:
        self.asked[own] += 1
        await asyncio.sleep(0)
        if address not in self.at or frozenset((own, address)) in self.cut:
            return None
        directory, guard = self.at[address]
        asker, taken = PeerAnswer.of(said), None
        if asker.identity.node_num:
            with contextlib.suppress(IdentityError):  # the answer names the start that is known
                await guard.admit(asker.identity, asker.start, not asker.is_starting)
                taken = asker.start if asker.is_starting else None
        return PeerAnswer.of(own_message(directory, asker.identity, taken))


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> GuardedDirectories:
    monkeypatch.setattr(start_guard, "CONFLICT_MS", 1)
    monkeypatch.setattr(start_guard, "LINGER_MS", 1)
    monkeypatch.setattr(start_guard, "AGAIN_MS", 1)
    return GuardedDirectories(tmp_path)


async def begin(guard: StartGuard, peers: tuple[int, ...]) -> None:
    """As a process does before it works."""
    await guard.check(peers)
    await guard.announce(peers)


async def started(cluster: GuardedDirectories, numbers: tuple[int, ...] = (1, 2, 3)) -> None:
    guards = [cluster.start(f"node-{number}", number, f"n{number}:1") for number in numbers]
    cluster.introduce()
    for guard in guards:
        await begin(guard, numbers)


async def test_restarts_are_never_refused(cluster: GuardedDirectories) -> None:
    await started(cluster)
    cluster.stop("n3:1")
    await begin(cluster.start("node-3", 3, "n3:1"), (1, 2))
    for number in (1, 2, 3):  # all lose their power
        cluster.stop(f"n{number}:1")
    for number in (1, 2, 3):
        await begin(cluster.start(f"node-{number}", number, f"n{number}:1"), (1, 2, 3))
    cluster.stop("n2:1")
    cluster.addresses[2] = "elsewhere:1"
    await begin(cluster.start("node-2", 2, "elsewhere:1"), (1, 3))


async def test_disk_copies_made_within_a_minute_accept_each_other(
    cluster: GuardedDirectories,
) -> None:
    await started(cluster)
    cluster.copy("node-1", "copy-1")
    cluster.at["n1:1"][0].start.raise_number()
    await begin(cluster.at["n1:1"][1], (2, 3))
    cluster.copy("node-2", "copy-2")
    for address in ("n1:1", "n2:1", "n3:1"):
        cluster.stop(address)
    await begin(cluster.start("node-2", 2, "m2:1", "copy-2"), (1, 3))
    cluster.addresses[2] = "m2:1"
    await begin(cluster.start("node-1", 1, "m1:1", "copy-1"), (2, 3))


async def test_a_copy_is_refused_while_its_original_runs(cluster: GuardedDirectories) -> None:
    await started(cluster)
    cluster.copy("node-3", "copy")
    with pytest.raises(Superseded, match="node-3 already runs at n3:1 from a copy of this data directory"):
        await cluster.start("node-3", 3, "m:1", "copy").check((1, 2))
    cluster.stop("m:1")
    (cluster.root / "copy" / "start.json").write_text('{"format": 1, "number": 9, "start_id": "b", "address": ""}')
    with pytest.raises(Superseded, match="node-3 already runs at n3:1"):  # its peers ask there
        await cluster.start("node-3", 3, "m:1", "copy").check((1, 2))


async def test_clone_with_identical_settings_learns_that_its_original_runs(cluster: GuardedDirectories) -> None:
    """Not that its data is old, and that the original has to be replaced."""
    await started(cluster)
    cluster.copy("node-3", "clone")
    cluster.stop("n3:1")
    await begin(cluster.start("node-3", 3, "n3:1"), (1, 2))
    clone = DataDirectory.open(cluster.root / "clone", "node-3")
    clone.start.listen_at("n3:1")
    with pytest.raises(Superseded, match="node-3 already runs at n3:1 from a copy of this data directory"):
        await StartGuard(clone, cluster.addresses.get, partial(cluster.identify, "clone")).check((1, 2))
    clone.close()


async def test_older_copy_is_refused_once_the_original_has_advanced(cluster: GuardedDirectories) -> None:
    await started(cluster)
    cluster.stop("n3:1")
    cluster.copy("node-3", "copy")
    await begin(cluster.start("node-3", 3, "n3:1"), (1, 2))
    cluster.stop("n3:1")
    cluster.stop("n2:1")
    with pytest.raises(Superseded, match="is an older copy: node-1 knows a newer state of node-3"):
        await cluster.start("node-3", 3, "n3:1", "copy").check((1, 2))
    cluster.stop("n3:1")
    cluster.stop("n1:1")
    cluster.start("node-1", 1, "n1:1")  # it remembers over a restart
    for _ in range(3):  # a supervisor starts it again and again
        with pytest.raises(Superseded, match="is an older copy"):
            await cluster.start("node-3", 3, "n3:1", "copy").check((1, 2))
        cluster.stop("n3:1")


async def test_briefly_paused_original_counts_as_running_while_linked(
    cluster: GuardedDirectories,
) -> None:
    await started(cluster)
    cluster.copy("node-3", "copy")
    paused = cluster.at.pop("n3:1")
    (cluster.root / "copy" / "start.json").write_text('{"format": 1, "number": 9, "start_id": "b", "address": ""}')
    cluster.links.add((3, "n1:1"))
    with pytest.raises(Superseded, match="node-3 already runs at n3:1"):
        await cluster.start("node-3", 3, "m:1", "copy").check((1, 2))
    paused[0].close()


async def test_paused_original_exits_after_its_copy_takes_over(
    cluster: GuardedDirectories, monkeypatch: pytest.MonkeyPatch
) -> None:
    await started(cluster)
    cluster.copy("node-3", "copy")
    paused = cluster.at.pop("n3:1")
    (cluster.root / "copy" / "start.json").write_text('{"format": 1, "number": 9, "start_id": "b", "address": ""}')
    cluster.restarts["n1:1"].clear()
    await begin(cluster.start("node-3", 3, "m:1", "copy"), (1, 2))
    assert cluster.restarts["n1:1"] == [3], "links of the earlier process are closed"
    monkeypatch.setattr(start_guard, "DOUBT_MS", 1)
    paused[1].doubt()  # a peer has refused its link
    async with asyncio.timeout(30):
        with pytest.raises(Superseded, match="is an older copy"):
            await paused[1].keep(lambda: (1, 2))
    paused[0].close()


async def keeps_running(cluster: GuardedDirectories, address: str, peers: tuple[int, ...]) -> None:
    """A process that works hears what its peers say of it, twice, and does not end."""
    guard = cluster.at[address][1]
    before = cluster.asked[address]
    keeping = asyncio.create_task(guard.keep(lambda: peers))
    async with asyncio.timeout(30):
        while cluster.asked[address] < before + 2 * len(peers) and not keeping.done():
            guard.doubt()
            await asyncio.sleep(0.001)
    if keeping.done():
        keeping.result()
    keeping.cancel()
    await asyncio.wait([keeping])


async def test_refused_clone_does_not_stop_its_original(
    cluster: GuardedDirectories, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nor does it keep the original from starting again: only one of its peers reaches it at first."""
    monkeypatch.setattr(start_guard, "DOUBT_MS", 1)
    await started(cluster)
    cluster.copy("node-3", "copy")
    cluster.cut = {frozenset(("n1:1", "n3:1")), frozenset(("m:1", "n3:1"))}
    with pytest.raises(Superseded, match="node-3 already runs at n3:1"):
        await cluster.start("node-3", 3, "m:1", "copy").check((1, 2))
    cluster.stop("m:1")
    cluster.cut = set()
    await keeps_running(cluster, "n3:1", (1, 2))
    cluster.stop("n3:1")
    await begin(cluster.start("node-3", 3, "n3:1"), (1, 2))


@pytest.mark.parametrize(
    ("peers", "with_clone", "stays"),
    [
        ((1, 2), (1,), "n3:1"),  # as many are with each: the original began earlier
        ((1, 2, 4, 5), (1,), "n3:1"),
        ((1, 2, 4, 5), (1, 2, 4), "m:1"),
        ((1, 2, 4, 5), (1, 2, 4, 5), "m:1"),
    ],
)
async def test_clone_and_original_never_both_exit(
    cluster: GuardedDirectories,
    monkeypatch: pytest.MonkeyPatch,
    peers: tuple[int, ...],
    with_clone: tuple[int, ...],
    stays: str,
) -> None:
    """They were cut off from each other, each with other peers, and both work. Then they meet."""
    monkeypatch.setattr(start_guard, "DOUBT_MS", 1)
    await started(cluster, (*peers, 3))
    cluster.copy("node-3", "copy")
    cluster.cut = {frozenset(("n3:1", address)) for address in ("m:1", *(f"n{number}:1" for number in with_clone))}
    cluster.cut |= {frozenset(("m:1", f"n{number}:1")) for number in peers if number not in with_clone}
    await begin(cluster.start("node-3", 3, "m:1", "copy"), peers)
    cluster.cut = set()
    ends = "n3:1" if stays == "m:1" else "m:1"
    working = {address: asyncio.create_task(cluster.at[address][1].keep(lambda: peers)) for address in (ends, stays)}
    async with asyncio.timeout(30):
        while not working[ends].done():
            assert not working[stays].done()
            for address in working:
                cluster.at[address][1].doubt()
            await asyncio.sleep(0.001)
    with pytest.raises(Superseded, match="is an older copy"):
        working[ends].result()
    working[stays].cancel()
    await asyncio.wait([working[stays]])
    cluster.stop(ends)
    await keeps_running(cluster, stays, peers)
    known = [cluster.at[f"n{number}:1"][0].peers.start_of(3) for number in peers]
    assert known == [cluster.at[stays][0].start.now] * len(peers)


async def test_full_disk_stops_no_process_and_disconnects_no_peer(
    cluster: GuardedDirectories, monkeypatch: pytest.MonkeyPatch
) -> None:
    await started(cluster)
    (first, _), (third, _) = cluster.at["n1:1"], cluster.at["n3:1"]
    third.start.raise_number()

    def full(path: Path, data: bytes) -> None:
        written.set()
        raise OSError(errno.ENOSPC, "No space left on device")

    written = threading.Event()
    monkeypatch.setattr(durable_files, "replace_file", full)
    monkeypatch.setattr(start_guard, "DOUBT_MS", 1)
    guard = StartGuard(first, cluster.addresses.get, partial(cluster.identify, "n1:1"), raise_every_ms=1)
    await guard.admit(third.identity, third.start.now)
    written.clear()
    keeping = asyncio.create_task(guard.keep(lambda: (2, 3)))
    for _ in range(2):
        assert await asyncio.to_thread(written.wait, 30)
        written.clear()
    assert not keeping.done() and first.start.now.number == 1, "what is not on disk is not shown"
    keeping.cancel()
    await asyncio.wait([keeping])
