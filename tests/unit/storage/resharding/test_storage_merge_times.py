"""How a merge shifts the times of rows from one shard's clock to another's."""

from __future__ import annotations

import asyncio
import struct
from types import SimpleNamespace
from typing import Any

import pytest
from flotta_replica.dedup import row_key
from flotta_storage.core.dedup import SKEW_MS, WINDOW_MS
from flotta_storage.core.resharding.open_merges import CopyPhase, MergeSource
from flotta_storage.merge import merge_leader
from flotta_storage.merge.expiry_times import with_earlier_times
from flotta_storage.merge.merge_leader import MergeLeader
from flotta_storage.merge.merge_source import SourcePage

from tests.harness.manual_clock import ManualClock

HOUR_MS = 3_600_000


def test_timed_id_is_remembered_until_it_is_refused() -> None:
    first_ms = 10 * WINDOW_MS
    key = row_key(b"t", b"k", b"flotta:%d:x" % first_ms)
    row = struct.pack(">Q", first_ms) + b"rest"
    page = SourcePage(1, 1, 0, CopyPhase.ROWS, b"", rows=((key, row),))
    ((_, after),) = with_earlier_times(page, 5 * WINDOW_MS).rows
    assert after == struct.pack(">Q", first_ms - SKEW_MS) + b"rest"


async def test_restarted_copy_shifts_times_by_the_current_offset(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    now_ms, moves = 100 * HOUR_MS, []
    times = ((5, now_ms), (9, now_ms + HOUR_MS))
    pages = iter([SourcePage(token, 1, 0, CopyPhase.ROWS, b"a", time_ms=time_ms) for token, time_ms in times])

    def seen(page: SourcePage, by_ms: int) -> SourcePage:
        moves.append(by_ms)
        return page

    async def page(source: MergeSource, drain: bool) -> SourcePage:
        return next(pages)

    async def propose(group: int, payload: bytes, timeout_ms: int) -> Any:
        return SimpleNamespace(committed=True, result=True, index=1)

    monkeypatch.setattr(merge_leader, "with_earlier_times", seen)
    stamps = SimpleNamespace(of=lambda _: now_ms)
    parts: Any = SimpleNamespace(model=None, clock=ManualClock(), stamps=stamps, disk_account=None)
    groups: Any = SimpleNamespace(propose=propose)
    copying = MergeLeader(parts, groups, page, lambda: None)
    machine = SimpleNamespace(group_time_ms=lambda: now_ms)
    replica: Any = SimpleNamespace(group=1, shard_id="shard-0", machine=machine)
    # Another node leads in between, and copies the first pages again.
    for source in (MergeSource("shard-1", 2, 1), MergeSource("shard-1", 2, 1, token=9)):
        await copying._one_page(replica, 7, source, asyncio.Semaphore(1))
    assert moves[0] == 0
    assert HOUR_MS <= moves[1] < 2 * HOUR_MS
