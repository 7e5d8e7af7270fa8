"""The early copy gets a quarter of a busy event loop, and leaves no compaction for the switch."""

from contextlib import closing
from types import SimpleNamespace

import pytest
from flotta_replica.engine.rocks_engine import RocksEngine
from flotta_storage.replicas.replica_table import ReplicaTable
from flotta_storage.split import child_copies

from tests.harness.manual_clock import ManualClock


@pytest.mark.parametrize(("turn_ms", "share"), [(1, 0.25), (12, 0.25), (120, 0.25), (450, 0.1)])
async def test_copy_gets_its_share_of_the_loop(turn_ms, share, monkeypatch):
    """The last case is limited, because requests also wait for the steps."""
    clock, steps = ManualClock(monotonic_ms=0), []

    def step(rows):
        steps.append(rows)
        clock.advance(2)

    async def sleep(seconds):
        clock.advance(max(turn_ms, round(seconds * 1000)))

    parts = SimpleNamespace(model=None, replicas=ReplicaTable(), failpoints=None, clock=clock)
    copies = child_copies.ChildCopies(parts, None, None, None, None, None)
    monkeypatch.setattr(child_copies, "asyncio", SimpleNamespace(sleep=sleep))
    while clock.monotonic_ms() < 60_000:
        await copies._copy_slice(1, SimpleNamespace(is_valid=True, pending=True, bytes_read=0, step=step))
    assert 2 * len(steps) / clock.monotonic_ms() == pytest.approx(share, abs=0.02)


@pytest.mark.parametrize(("files", "pending", "is_flushed"), [(9, False, True), (9, True, False), (8, False, False)])
async def test_complete_copy_does_not_leave_the_tenth_file_to_the_switch(files, pending, is_flushed, tmp_path):
    with closing(RocksEngine(tmp_path)) as engine:
        engine.create("child")
        for _ in range(files):
            engine.write("child", [(b"key", b"copied")], [])
            engine.flush("child")
        engine.write("child", [(b"key", b"followed")], [])
        parts = SimpleNamespace(model=None, replicas=None, failpoints=None, clock=ManualClock())
        copies = child_copies.ChildCopies(parts, engine, None, None, None, None)
        children = {1: SimpleNamespace(space="child")}
        await copies._flush(SimpleNamespace(is_valid=True, pending=pending, children=children))
        assert (engine.bytes_unflushed("child") == 0) is is_flushed
