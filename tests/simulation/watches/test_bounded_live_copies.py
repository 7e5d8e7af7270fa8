"""A live copy with `max_staleness_ms` never returns a row that is older than its bound, whatever fails.

A writer records when each write was acknowledged. A reader on another path checks its copy against that every few
virtual milliseconds. The bugs in `worlds/sdk/planted` whose names begin with `live-` must fail these tests.
"""

from __future__ import annotations

import asyncio
import math
import random
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple

import pytest
from flotta import AsyncClient, FlottaError, UnavailableError
from flotta_cluster.hashing import key_hash
from flotta_gateway.watches import feeds, proofs
from flotta_proto.flotta.operator_pb2 import SetShardCountRequest
from flotta_storage.upkeep import leader_duties

from tests.simulation.calm_cluster import CalmCluster, small_cluster
from tests.simulation.transactions.cross_shard_steps import keep_parts_open
from tests.simulation.watches.watch_steps import order, put
from tests.simulation.worlds.sdk.front import Front, FrontProfile
from tests.simulation.worlds.sdk.process import ClientProcess, simulated_sdk
from tests.simulation.worlds.sdk.tcp import PathProfile

pytestmark = pytest.mark.slow

PREFIX = b"key:"
KEYS = [next(key for n in range(999) if key_hash(key := PREFIX + b"%d" % n) % 4 == index) for index in range(4)]
READ_EVERY_MS = 10


class Write(NamedTuple):
    number: int
    acknowledged_ms: float
    expired_ms: float  # at the latest


class Run:
    """A writer, and a reader with a bounded copy. Each has its own gateway."""

    def __init__(self, cluster: CalmCluster, seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
        self.cluster = cluster
        self.monkeypatch = monkeypatch
        self.rng = random.Random(seed)
        self.bound_ms = self.rng.randrange(300, 900)
        self.front, other = (Front(gateway, FrontProfile()) for gateway in cluster.world.gateways)
        self.reader = ClientProcess(cluster.world, 0, [self.front], PathProfile())
        self.writer = ClientProcess(cluster.world, 1, [other], PathProfile())
        self.writer_address = other.address
        self.writes: dict[bytes, list[Write]] = {key: [] for key in KEYS}
        self.is_writing = True
        self.is_atomic = False  # each write is a transaction across shards
        self.ttl_ms = 0
        self.refusals = 0
        self.served_ms = -math.inf  # when the copy last returned rows
        self.tasks: list[asyncio.Task[None]] = []

    @property
    def now_ms(self) -> float:
        return self.cluster.world.world.scheduler.now_us / 1000

    async def write(self) -> None:
        async with AsyncClient(self.writer_address) as client:
            for number in range(1, 1_000_000):
                await asyncio.sleep(self.rng.uniform(0, self.bound_ms / 4_000))
                keys = KEYS if self.is_atomic else [self.rng.choice([*KEYS, b"other:%d" % number])]
                ttl_ms = self.ttl_ms
                if not self.is_writing:
                    continue
                with suppress(FlottaError):
                    await client.put_many(dict.fromkeys(keys, str(number)), ttl_ms=ttl_ms or None)
                    for key in self.writes.keys() & keys:
                        self.writes[key].append(Write(number, self.now_ms, self.now_ms + (ttl_ms or math.inf)))

    async def read(self) -> None:
        async with AsyncClient(self.front.address) as client:
            copy = await client.live(PREFIX, max_staleness_ms=self.bound_ms)
            while True:
                try:
                    rows = copy.copy()
                except UnavailableError:
                    self.refusals += 1
                else:
                    assert len(copy) == len(rows)
                    for key in KEYS:
                        assert (copy.get(key), key in copy) == (rows.get(key), key in rows)
                        self.check(key, int(rows.get(key, 0)))
                    self.served_ms = self.now_ms
                await asyncio.sleep(READ_EVERY_MS / 1000)

    def check(self, key: bytes, number: int) -> None:
        since_ms = self.now_ms - self.bound_ms
        due = [write for write in self.writes[key] if write.acknowledged_ms <= since_ms]
        if not due or number > due[-1].number:
            return
        if number:
            assert number == due[-1].number, f"a stale row: {key!r} lacks a write"
            assert due[-1].expired_ms > since_ms, f"a stale row: {key!r} has expired"
        else:
            may_have_expired = self.ttl_ms or any(write.expired_ms < math.inf for write in self.writes[key])
            assert may_have_expired, f"a stale row: {key!r} is missing"

    def wait(self, bounds: float) -> None:
        """Let between so many bounds and a quarter more pass."""
        self.cluster.wait(int(self.bound_ms * (bounds + self.rng.uniform(0, 0.25))))
        self.raise_failures()

    def until_served(self) -> None:
        began_ms = self.now_ms
        self.cluster.until(lambda: self.raise_failures() or self.served_ms > began_ms, 60_000)

    def raise_failures(self) -> None:
        for task in self.tasks:
            if task.done():
                task.result()

    def set_shards(self, count: int) -> None:
        order(self.cluster, "SetShardCount", SetShardCountRequest(table="default", num_shards=count))
        self.cluster.until(lambda: self.cluster.world.map_rules.newest.default_table.num_shards == count)


@contextmanager
def running(seed: int, monkeypatch: pytest.MonkeyPatch, bound_ms: int = 0) -> Iterator[Run]:
    with small_cluster(shards=2, gateways=2) as cluster:
        run = Run(cluster, seed, monkeypatch)
        run.bound_ms = bound_ms or run.bound_ms
        with simulated_sdk(cluster.world, [run.reader, run.writer]):
            run.tasks = [run.writer.loop.create_task(run.write()), run.reader.loop.create_task(run.read())]
            run.until_served()
            run.wait(1.5)
            assert not run.refusals
            yield run
            for task in run.tasks:
                task.cancel()
            cluster.until(lambda: all(task.done() for task in run.tasks))


def silent_network(run: Run) -> None:
    run.front.unplug()
    run.wait(2)
    run.front.is_unplugged = False


def slow_and_then_silent_network(run: Run) -> None:
    """Replies arrive half a bound late, and then not at all."""
    scheduler = run.cluster.world.world.scheduler
    for tcp in run.reader.connections():
        tcp.reply = lambda data, reply=tcp.reply: scheduler.after(run.bound_ms * 500, lambda: reply(data))
    run.wait(2)
    silent_network(run)


def late_changes(run: Run) -> None:
    """Proofs are prompt, but the watch delivers changes only now and then."""
    run.monkeypatch.setattr(feeds, "EVERY_MS", 3 * run.bound_ms)
    run.wait(5)


def undecided_part(run: Run) -> None:
    """A transaction has committed, and one of its shards does not learn that."""
    keep_parts_open(run.monkeypatch)
    run.is_atomic = True
    run.wait(3)
    run.is_atomic = False


def split_ahead_of_the_watch(run: Run) -> None:
    run.is_writing = False
    run.monkeypatch.setattr(feeds.Feed, "_answered", _unless_split(feeds.Feed._answered))
    run.set_shards(4)
    run.is_writing = True
    run.wait(3)


def _unless_split(answered: Callable[..., None]) -> Callable[..., None]:
    def take(feed: feeds.Feed, request: object, address: str, value: bytes) -> None:
        if feeds.ShardChanges.FromString(value).HasField("split"):
            feed._send_after(request, 100)
        else:
            answered(feed, request, address, value)

    return take


FAULTS = [silent_network, slow_and_then_silent_network, late_changes, undecided_part, split_ahead_of_the_watch]


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("fault", FAULTS)
def test_copy_raises_instead_of_returning_stale_rows(fault: Callable[[Run], None], seed: int) -> None:
    with pytest.MonkeyPatch.context() as monkeypatch, running(seed, monkeypatch) as run:
        fault(run)
        assert run.refusals
        monkeypatch.undo()
        run.is_writing = False
        run.until_served()
        run.wait(1)


def test_expired_rows_disappear_before_they_are_deleted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leader_duties, "expire_payload", _sweeping_nothing(leader_duties.expire_payload))
    with running(1, monkeypatch) as run:
        run.ttl_ms = run.bound_ms // 2
        run.wait(3)
        run.is_writing = False
        run.wait(2)
        run.ttl_ms = 0
        run.is_writing = True
        run.wait(3)
        assert not run.refusals


def _sweeping_nothing(payload: Callable[..., bytes]) -> Callable[..., bytes]:
    return lambda stamp_ms, _rows_max, **options: payload(stamp_ms, 0, **options)


def test_splits_merges_and_writes_to_other_keys_fail_no_read(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(proofs, "ANSWER_BYTES_MAX", 1)  # a proof reads one change at a time
    with running(1, monkeypatch, bound_ms=2_000) as run:
        for count in (4, 2):
            run.set_shards(count)
            run.wait(1.5)
        assert not run.refusals


def test_copy_reloads_if_the_changes_since_its_position_are_gone(monkeypatch: pytest.MonkeyPatch) -> None:
    with running(1, monkeypatch) as run:
        run.is_writing = False
        run.wait(1)
        run.reader.paused_until_us = int(run.now_ms + 500) * 1000
        for number in range(8):
            put(run.cluster, b"other:%d" % number, b"1")
        for shard in run.cluster.world.map_rules.newest.shards.values():
            history = run.cluster.world.storages[0].table.histories.of(shard.group_id)
            history.since = history.revision()
        run.wait(3)
        assert run.refusals
        began_ms = run.now_ms
        run.until_served()
        assert run.now_ms - began_ms < 3_000  # the watch's next heartbeat would come later
