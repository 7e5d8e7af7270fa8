"""Copying and following an Armada table, including the pitfalls of its protocol."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator
from typing import Any, cast

import pytest
from flotta_cluster.change_rate import ChangeRate
from flotta_cluster.errors import KvCode
from flotta_cluster.retry import Failure, Fate
from flotta_gateway.dispatch.node_call import RequestFailed
from flotta_gateway.mirrors.armada import client, shard, snapshot
from flotta_gateway.mirrors.armada import log as armada_log
from flotta_gateway.mirrors.armada.client import ArmadaClient
from flotta_gateway.mirrors.armada.shard import ArmadaShard
from flotta_gateway.mirrors.replication import shard_copier
from flotta_gateway.mirrors.replication.revision_waits import ReachedRevisions
from flotta_gateway.mirrors.replication.shard_copier import MirrorContext, ShardCopier
from flotta_gateway.mirrors.replication.source_throttle import SourceThrottle
from flotta_proto.regatta.mvcc_pb2 import Command, KeyValue
from flotta_runtime.clock import SYSTEM_CLOCK
from flotta_runtime.rpc.server import dialer

from tests.harness.armada import fake_armada
from tests.harness.armada.fake_armada import TO_THE_END, FakeArmada, Table, armada, delete, equal, put, there
from tests.harness.mirrors.mirror_source import TakingShard
from tests.harness.waiting import until
from tests.unit.gateway.mirrors.followed_site import doubts, lone_trust, until_stalled

pytestmark = pytest.mark.slow

LARGE = 2 << 20


class Move:
    """A table of Armada, and the shard that follows it."""

    def __init__(self, leader: FakeArmada, *others: str) -> None:
        self.leader = leader
        self.table: Table = leader.table("orders")
        self.client = ArmadaClient((leader.address, *others), dialer(None, None))
        self.spool = armada_log.Spool(1 << 30)
        self.source = ArmadaShard(self.client, "orders", SYSTEM_CLOCK, self.spool)
        self.local = TakingShard()
        self.running: list[asyncio.Task[None]] = []

    def follow(self, copy: int = 1) -> ShardCopier:
        now_ms, draw = SYSTEM_CLOCK.monotonic_ms(), random.Random(1)
        never, rate, turns = cast("Any", None), ChangeRate(now_ms), SourceThrottle(SYSTEM_CLOCK)
        parts = MirrorContext(never, never, SYSTEM_CLOCK, draw.random, never, rate, turns, copying=asyncio.Semaphore(1))
        mirror = ShardCopier(
            parts, copy, self.source, cast("Any", self.local), ReachedRevisions(SYSTEM_CLOCK), lone_trust(self.running)
        )
        self.running.append(asyncio.create_task(mirror.run()))
        return mirror

    async def same(self) -> None:
        """Return once all that Armada has is here."""
        await until(lambda: self.local.at.whole and self.local.at.revision >= self.table.index)
        assert {key: row.value for key, row in self.local.rows.items()} == self.wanted()

    def wanted(self) -> dict[bytes, bytes]:
        return {key: value for key, value in self.table.rows.items() if key}

    async def forget(self) -> None:
        """Change a row that is copied first, and let Armada forget that once it is kept here."""
        self.table.put(b"00", b"%d" % self.table.index)
        log = self.source._log
        await until(lambda: bool(log._parts) and log._parts[-1].last >= self.table.index)
        self.table.compact()

    async def leave(self) -> None:
        for task in self.running:
            task.cancel()
        await asyncio.gather(*self.running, return_exceptions=True)
        self.source.rest()

    async def close(self) -> None:
        await self.leave()
        await self.client.close()


@pytest.fixture
async def move() -> AsyncIterator[Move]:
    async with armada() as leader:
        one = Move(leader)
        yield one
        await one.close()


async def test_rows_are_copied_and_changes_follow(move: Move) -> None:
    table = move.table
    for number in range(5_000):
        table.put(b"%05d" % number, b"%d" % number)
    table.put(b"large", bytes(LARGE))
    table.put(b"\0\0\1 with zero bytes \0", b"\0")
    move.follow()
    await move.same()

    for number in range(250):
        table.put(b"%05d" % number, b"newer")
    table.put(b"large 2", bytes(LARGE))
    table.put(b"\0\0\2\0", b"")
    table.delete(b"00007")
    table.delete(b"002", b"003")
    table.delete(b"1", b"")  # an empty range
    table.nothing()
    table.nothing(Command.GC)
    await move.same()

    table.delete(b"01", TO_THE_END)
    table.batch((b"b1", b"v"), (b"", b""), (b"b2", b"v"))
    table.sequence(*(Command(kv=KeyValue(key=key, value=b"s")) for key in (b"s1", b"s2", b"b1")))
    await move.same()
    assert move.leader.copies == 1


async def test_transactions_come_without_their_outcome(move: Move) -> None:
    table = move.table
    for name in (b"a", b"b", b"c", b"d1", b"d2", b"d3", b"d4", b"e"):
        table.put(name, b"1")
    move.follow()
    await move.same()
    assert table.txn([equal(b"a", b"1")], [put(b"a", b"2"), delete(b"b")], [put(b"b", b"wrong")])
    assert not table.txn([equal(b"a", b"1")], [put(b"a", b"wrong")], [put(b"c", b"2"), delete(b"e")])
    assert not table.txn([there(b"missing")], [delete(b"d1", TO_THE_END)], [put(b"missing", b"now")])
    await move.same()
    assert table.txn([there(b"d1")], [delete(b"d1", b"d3"), put(b"d2", b"again")])
    assert table.txn([], [put(b"x", b"1"), delete(b"x"), put(b"y", b"1"), delete(b"d", TO_THE_END), put(b"z", b"1")])
    await move.same()
    for number in range(50):
        table.txn([equal(b"a", b"%d" % (number + 2))], [put(b"a", b"%d" % (number + 3))])
        table.put(b"plain", b"%d" % number)
    await move.same()
    assert move.leader.copies == 1


async def test_a_transaction_may_delete_many_rows(move: Move, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client, "PAGE_ROWS", 4)
    for number in range(30):
        move.table.put(b"%02d" % number, b"v")
    move.follow()
    await move.same()
    assert not move.table.txn([there(b"missing")], [delete(b"0", TO_THE_END)], [put(b"05", b"newer")])
    await move.same()
    assert move.table.txn([there(b"05")], [delete(b"05", b"11"), put(b"07", b"newer")])
    await move.same()
    monkeypatch.setattr(client, "RANGE_BYTES_MAX", 50)
    assert not move.table.txn([there(b"missing")], [delete(b"0", TO_THE_END)])
    async with asyncio.timeout(20):
        await move.running[0]
    assert move.leader.copies == 1


async def test_writes_continue_while_rows_are_copied(move: Move, monkeypatch: pytest.MonkeyPatch) -> None:
    """Armada forgets its log before the copy has ended, and the entries are still known here."""
    monkeypatch.setattr(shard, "CATCH_UP_MS", 0)
    monkeypatch.setattr(armada_log, "PART_BYTES", 1_000)
    for number in range(9_000):
        move.table.put(b"%05d" % number, b"v")
    take, draw = move.local.take, random.Random(2)

    async def take_and_write(step: Any) -> Any:
        if not move.local.at.whole:
            for _ in range(30):
                move.table.put(b"%05d" % draw.randrange(9_500), b"%d" % draw.random())
            move.table.txn([there(b"00001")], [put(b"%05d" % draw.randrange(9_000), b"by a transaction")])
        return await take(step)

    monkeypatch.setattr(move.local, "take", take_and_write)
    move.follow()
    await until(lambda: move.local.at.key > b"06")
    await move.same()
    assert move.leader.copies == 1


async def test_interrupted_copy_resumes(move: Move) -> None:
    draw = random.Random(3)
    for number in range(40):
        move.table.put(b"%02d" % number, draw.randbytes(200_000))
    move.leader.cuts = 2
    move.follow()
    await until(lambda: move.leader.copies > 1)
    move.table.put(b"00", b"newer")
    move.table.delete(b"01")
    await move.same()
    assert move.leader.copies == 3


@pytest.fixture
def large(move: Move, monkeypatch: pytest.MonkeyPatch) -> Move:
    """A table whose copy needs many pages and messages."""
    monkeypatch.setattr(shard, "CATCH_UP_MS", 0)
    monkeypatch.setattr(snapshot, "PAGE_BYTES", 30_000)
    monkeypatch.setattr(fake_armada, "CHUNK_BYTES", 100_000)
    draw = random.Random(4)
    for number in range(40):
        move.table.put(b"%02d" % number, draw.randbytes(20_000))
    return move


async def test_interrupted_copy_needs_no_compacted_entries(large: Move, monkeypatch: pytest.MonkeyPatch) -> None:
    take = large.local.take

    async def take_and_forget(step: Any) -> Any:
        landed = await take(step)
        if not step.after.whole:
            await large.forget()
        return landed

    monkeypatch.setattr(large.local, "take", take_and_forget)
    large.leader.cuts = 3
    large.follow()
    await large.same()
    assert large.leader.copies == 4


async def test_briefly_stalled_shard_needs_no_new_copy(large: Move, monkeypatch: pytest.MonkeyPatch) -> None:
    take, refused = large.local.take, set[bytes]()

    async def take_later(step: Any) -> Any:
        if step.after.key not in refused:
            refused.add(step.after.key)
            await large.forget()
            raise RequestFailed(Failure(Fate.REPLIED, KvCode.UNAVAILABLE, "no leader"))
        return await take(step)

    monkeypatch.setattr(large.local, "take", take_later)
    large.follow()
    await large.same()
    assert len(refused) > 10
    refused.clear()
    large.table.put(b"01", b"newer")
    await large.same()
    assert refused == {b""}
    assert large.leader.copies == 1


@pytest.mark.parametrize("compacts", [False, True])
async def test_full_spool_fails_a_copy_only_after_log_compaction(
    large: Move, monkeypatch: pytest.MonkeyPatch, compacts: bool
) -> None:
    take, large.spool.bytes_max = large.local.take, 1

    async def take_and_write(step: Any) -> Any:
        if not step.after.whole:
            await until(lambda: large.table.put(b"00", b"%d" % large.table.index) or large.source._log._overflowed)
            large.table.put(b"01", b"%d" % large.table.index)
            if compacts:
                large.table.compact()
        return await take(step)

    monkeypatch.setattr(large.local, "take", take_and_write)
    mirror = large.follow()
    if compacts:
        await until_stalled(mirror)
        assert "raise mirror_spool_bytes_max (1 bytes) before the next copy" in mirror.problem
    else:
        await large.same()


async def test_copy_that_cannot_resume_requests_no_rows(large: Move, monkeypatch: pytest.MonkeyPatch) -> None:
    """Armada would write all of them to its disk first."""
    take = large.local.take

    async def take_one(step: Any) -> Any:
        if large.local.at.key:
            await asyncio.Event().wait()
        return await take(step)

    monkeypatch.setattr(large.local, "take", take_one)
    large.follow()
    await until(lambda: bool(large.local.at.key))
    await large.leave()
    monkeypatch.setattr(large.local, "take", take)
    large.table.put(b"00", b"newer")
    large.table.compact()
    mirror = large.follow()
    async with asyncio.timeout(20):
        await large.running[-1]
    assert mirror.forgotten and not doubts(mirror)
    assert large.leader.copies == 1


async def test_copy_that_fails_to_start_is_retried(move: Move, monkeypatch: pytest.MonkeyPatch) -> None:
    """Armada may write the same row to its disk until the call ends."""
    monkeypatch.setattr(client, "SNAPSHOT_BEGINS_S", 1.0)
    move.table.put(b"a", b"1")
    move.leader.hangs = 2
    move.follow()
    await until(lambda: move.leader.copies == 2)
    assert move.client._begins_s == {"orders": 2.0}
    await move.same()
    assert move.leader.copies == 3


async def test_compacted_log_requires_a_new_copy(move: Move) -> None:
    move.table.put(b"a", b"1")
    mirror = move.follow()
    await move.same()
    move.leader.answers_log = False
    move.table.put(b"a", b"2")
    move.table.compact()
    move.table.put(b"b", b"3")
    move.leader.answers_log = True
    async with asyncio.timeout(20):
        await move.running[0]
    assert mirror.forgotten and not doubts(mirror)
    assert mirror.problem == f"Armada's log of table orders does not have entry {move.local.at.revision + 1} any more"
    move.source.rest()
    move.follow(copy=2)
    await move.same()


async def test_a_table_that_was_never_written_is_followed(move: Move) -> None:
    """Its index is 0, although its log has entries."""
    mirror = move.follow()
    await move.same()
    assert (mirror.is_whole, move.local.at.revision, await move.source.revision()) == (True, 0, 0)
    move.table.elect()
    move.table.put(b"a", b"1")
    await move.same()
    assert move.leader.copies == 1


@pytest.mark.parametrize("entries", [1, 2, 3], ids=["shorter", "as long", "longer"])
@pytest.mark.parametrize("compacted", [False, True])
async def test_restore_is_detected_regardless_of_log_contents(
    move: Move, monkeypatch: pytest.MonkeyPatch, entries: int, compacted: bool
) -> None:
    """The newest entry that was copied may even be the same in both logs."""
    monkeypatch.setattr(shard, "IDLE_MS", 20)
    move.table.batch((b"a", b"old"))
    move.table.batch((b"z", b"same"))
    mirror = move.follow()
    await move.same()
    known, restored = dict(move.local.rows), Table()
    for row in [(b"a", b"new"), (b"z", b"same"), (b"zz", b"new")][:entries]:
        restored.batch(row)
    if compacted:
        restored.compact()
    move.table = move.leader.tables["orders"] = restored
    await until_stalled(mirror)
    assert doubts(mirror)
    assert "was restored or created again" in mirror.problem
    assert move.local.rows == known
    move.follow(copy=2)
    await until(lambda: move.local.at.copy == 2)
    await move.same()


async def test_an_idle_mirror_compares_its_newest_entry(move: Move, monkeypatch: pytest.MonkeyPatch) -> None:
    """That is all it can do if the address does not report the table's Raft group."""
    monkeypatch.setattr(shard, "IDLE_MS", 150)
    monkeypatch.setattr(shard_copier, "CHECK_AFTER_MS", 100)
    move.leader.serves_reads = False
    move.table.batch((b"a", b"old"))
    mirror = move.follow()
    await move.same()
    await until(lambda: mirror._is_settled)
    move.leader.tables["orders"] = restored = Table()
    restored.batch((b"a", b"new"))
    await until_stalled(mirror)
    assert "has a different change at revision 3" in mirror.problem


async def test_restored_table_is_detected_by_its_shorter_log(move: Move) -> None:
    """By its shorter log alone."""
    move.leader.serves_reads = False
    for number in range(9):
        move.table.put(b"%d" % number, b"v")
    mirror = move.follow()
    await move.same()
    known = dict(move.local.rows)
    move.leader.tables["orders"] = Table()
    await until_stalled(mirror)
    assert doubts(mirror)
    assert "has gone back from entry 11 to 0" in mirror.problem
    assert "promote the mirror with --unsafe to keep its rows" in mirror.problem
    assert move.local.rows == known


async def test_different_table_with_the_same_name_is_detected(move: Move) -> None:
    """Its log is as long, and has other entries."""
    move.leader.serves_reads = False
    move.follow()
    await move.same()
    move.table.put(b"a", b"1")
    await move.same()
    move.running[0].cancel()
    other = move.leader.tables["orders"] = Table()
    other.put(b"a", b"2")
    other.put(b"b", b"3")
    mirror = move.follow()
    await until_stalled(mirror)
    assert doubts(mirror)
    assert {key: row.value for key, row in move.local.rows.items()} == {b"a": b"1"}


async def test_a_record_without_a_key_is_left_out(move: Move) -> None:
    """Restores of Armada leave one."""
    move.table.put(b"", b"")
    move.table.put(b"a", b"1")
    move.follow()
    await move.same()
    assert list(move.local.rows) == [b"a"]


async def test_a_key_that_is_too_long_is_named(move: Move) -> None:
    """Armada takes it in transactions."""
    move.table.txn([], [put(b"k" * 1025, b"1")])
    mirror = move.follow()
    await until(lambda: bool(mirror._problem))
    assert "has 1025 bytes, and Flotta's keys have 1 to 1024; delete it from the table in Armada" in mirror._problem
    move.table.delete(b"k" * 1025)
    move.table.put(b"a", b"1")
    await move.same()


async def test_range_with_duplicate_rows_is_reread(move: Move) -> None:
    """Armada may begin a range again and again for some time after its log was compacted."""
    for number in range(9):
        move.table.put(b"%d" % number, b"v")
    mirror = move.follow()
    await move.same()
    move.leader.repeats = True
    assert not move.table.txn([there(b"missing")], [delete(b"1", b"5")], [put(b"2", b"newer")])
    await until(lambda: "returned duplicate rows for a range of table orders" in mirror._problem)
    move.leader.repeats = False
    await move.same()
    assert move.leader.copies == 1


async def test_the_next_leader_is_asked(move: Move) -> None:
    async with armada() as other:
        other.tables["orders"] = move.table
        both = Move(other, move.leader.address)
        both.table = move.table
        move.table.put(b"a", b"1")
        both.follow()
        await both.same()
        other.answers_log = False
        move.table.put(b"a", b"2")
        await both.same()
        await both.close()
