"""Whether a mirror's shard takes the writes of clients, and when it shows them."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any, cast
from unittest import mock

import pytest
from flotta_cluster.change_rate import ChangeRate
from flotta_gateway.core.mirror_failures import MirrorStalled, NotReached
from flotta_gateway.dispatch.forwarding import ANY_REVISION
from flotta_gateway.dispatch.shard_calls import PinnedTable
from flotta_gateway.mirrors.replication import shard_supervisor, table_proofs, table_trust
from flotta_gateway.mirrors.replication.local_shard import Landed
from flotta_gateway.mirrors.replication.revision_waits import ReachedRevisions
from flotta_gateway.mirrors.replication.shard_copier import CHECK_AFTER_MS, MirrorContext
from flotta_gateway.mirrors.replication.shard_supervisor import STANDS_MS, MirrorShard
from flotta_gateway.mirrors.replication.source_shard import SourceShard
from flotta_gateway.mirrors.replication.table_mirror import TableMirror
from flotta_gateway.mirrors.replication.table_plan import LocalMirror
from flotta_proto.flotta.mirror_pb2 import Progress
from flotta_proto.kvdb.coordinator_pb2 import MirrorOf

from tests.harness.manual_clock import ManualClock
from tests.harness.mirrors.mirror_source import put
from tests.harness.waiting import until
from tests.unit.gateway.mirrors.followed_site import Site


def table_of(site: Site) -> TableMirror:
    """The mirror, as seen by a gateway that takes the writes of clients."""

    def spawn(name: str, work: Any) -> asyncio.Task[None]:
        site.running.append(asyncio.create_task(work, name=name))
        return site.running[-1]

    rate, of = ChangeRate(site.clock.monotonic_ms()), MirrorOf(cluster_id="rome", table_id="t7", copy=1)
    followed = SourceShard(site.source.ask, (0, 1), site.clock)
    source = cast("Any", SimpleNamespace(shard=lambda *which: followed))
    parts = MirrorContext(source, cast("Any", None), site.clock, site.draw.random, spawn, rate, site.turns)
    with mock.patch.object(table_proofs, "LocalShard", return_value=site.local):
        return TableMirror(parts, LocalMirror(PinnedTable("orders", "t10001"), "orders", 1, False, of))


def shard_of(site: Site) -> MirrorShard:
    return table_of(site).shards[0]


async def test_stalled_shard_accepts_no_writes(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(table_trust, "PROOF_EVERY_MS", 1)
    site.follow()
    await site.same()
    await site.leave()
    shard = shard_of(site)
    assert await shard.reach(1, b"000", 20_000) == site.local.revision
    waiting = asyncio.create_task(shard.reach(31, None, 20_000))
    await asyncio.sleep(0)
    site.source.revision = 20
    shard.follow()
    with pytest.raises(NotReached, match="has gone back from revision 30 to 20"):
        await waiting
    for _ in range(2):
        with pytest.raises(MirrorStalled, match="has gone back from revision 30 to 20"):
            await shard.reach(1, b"000", 20_000)
        shard.leave()  # another gateway follows it from now on
    site.source.revision = 30
    await until(lambda: not shard._trust.is_stopped)
    assert await shard.reach(1, b"000", 20_000) == site.local.revision


async def test_helping_gateway_continues_if_it_now_owns_the_mirror(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shard_supervisor, "LINGER_MS", 0)
    for is_own in (False, True):
        shard = shard_of(site)
        site.source.change(put(b"new"))
        writing = asyncio.create_task(shard.reach(site.source.revision, None, 20_000))
        await asyncio.sleep(0)
        helper = site.running[-1]

        def follows(shard: MirrorShard = shard) -> bool:
            site.clock.advance(STANDS_MS)
            return shard.following is not None

        await until(follows)
        async with asyncio.timeout(20):
            if is_own:
                shard.follow()
            await writing
            await helper
        assert (shard.following is not None) is is_own


@pytest.mark.parametrize("is_followed", [False, True])
async def test_older_disks_are_detected_despite_known_revisions(site: Site, is_followed: bool) -> None:
    site.follow()
    await site.same()
    await site.leave()
    shard = shard_of(site)
    if is_followed:
        shard.follow()
    await shard.reach(30, None, 20_000)
    site.clock.advance(CHECK_AFTER_MS)
    site.source.revision = 20
    await shard.reach(ANY_REVISION, b"000", 20_000)  # not known yet, so the write is sent
    with pytest.raises(MirrorStalled, match="has gone back from revision 30 to 20"):
        await shard.reach(21, b"000", 20_000)
    with pytest.raises(MirrorStalled):
        await shard.reach(ANY_REVISION, b"000", 20_000)


async def test_old_copy_proves_nothing_about_a_new_source(site: Site) -> None:
    site.follow()
    await site.same()
    await site.leave()
    shard, site.source.revision = shard_of(site), 20
    shard.begin_copy(MirrorOf(copy=2))
    assert await shard.reach(20, None, 20_000) == site.local.revision


async def test_a_new_copy_takes_writes_again(site: Site) -> None:
    site.follow()
    await site.same()
    await site.leave()
    table, site.source.revision = table_of(site), 20
    (shard,) = table.shards
    table.follow()
    await until(lambda: table.trust.is_stopped)
    with pytest.raises(MirrorStalled):
        await shard.reach(1, None, 20_000)
    site.source.revision = 30
    table.update(table.mirror._replace(of=MirrorOf(copy=2)))
    assert await shard.reach(30, None, 20_000) == site.local.revision


def at(revision: int, key: bytes | None = None, copy: int = 1) -> Landed:
    return Landed(Progress(copy=copy, whole=key is None, key=key or b"", revision=revision), 100 + revision)


async def test_writes_wait_until_the_mirror_shows_them() -> None:
    clock = ManualClock()
    reached = ReachedRevisions(clock)
    reached.land(at(5))
    assert await reached.wait((5, None), clock.monotonic_ms()) == 105
    waits = [asyncio.create_task(reached.wait((revision, None), 20_000)) for revision in (6, 7, 9)]
    await asyncio.sleep(0)
    assert reached.lowest_wanted == 6
    reached.land(at(7))
    assert [await wait for wait in waits[:2]] == [107, 107]
    reached.cover(8, 9)  # it is unknown whether something changed at 8
    assert reached.lowest_wanted == 9
    reached.cover(7, 9)
    assert await waits[2] == 107
    assert reached.lowest_wanted == 0


async def test_wait_for_an_unreached_revision_times_out() -> None:
    reached = ReachedRevisions(ManualClock())
    reached.land(at(5))
    with pytest.raises(NotReached, match="has not reached revision 6 of its source in time"):
        await reached.wait((6, None), 0)


async def test_a_new_copy_shows_the_keys_that_it_has() -> None:
    reached = ReachedRevisions(ManualClock())
    reached.land(at(9))
    reached.land(Landed(at(10, b"m", copy=2).progress, 200))
    assert await reached.wait((10, b"a"), 0) == 200
    for key in (b"m", None):
        with pytest.raises(NotReached):
            await reached.wait((10, key), 0)


async def test_late_answer_changes_nothing() -> None:
    reached = ReachedRevisions(ManualClock())
    reached.land(at(9))
    reached.land(at(5))
    assert await reached.wait((9, None), 0) == 109
