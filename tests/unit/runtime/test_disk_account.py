"""Reservations of disk space, and what operators read about them."""

from pathlib import Path
from types import SimpleNamespace

import pytest
from flotta_runtime.process.disk_account import DiskAccount
from flotta_runtime.process.disk_watch import DiskWatch

from tests.harness.manual_clock import ManualClock

MIB = 1 << 20


@pytest.fixture
def disk(monkeypatch):
    blocks = SimpleNamespace(f_frsize=MIB, f_blocks=1_000, f_bfree=225, f_bavail=225, f_files=0, f_favail=0)
    monkeypatch.setattr("os.statvfs", lambda folder: blocks)
    return blocks


def account_with(reserve_mib):
    return DiskAccount(DiskWatch(Path("."), reserve_mib * MIB, ManualClock()))


def test_jobs_share_the_spare_space(disk):
    account = account_with(100)
    assert account.reserve({"a move": 60 * MIB}) and account.reserve({"a move": 70 * MIB})
    assert not account.notice()
    splits = {"split a": 20 * MIB, "split b": 20 * MIB}
    assert not account.reserve(splits)
    assert account.reserved.keys() == {"a move"}
    assert account.notice() == (
        "split a and 1 more need another 10MiB on the disk of . (225MiB of 1000MiB free): enlarge it, or free space"
    )
    account.release("a move")
    assert account.reserve(splits) and not account.waiting


async def test_freeing_the_reported_amount_is_enough(disk):
    account, needs = account_with(100), {"a split": 150 * MIB + 1}
    assert not account.reserve(needs)
    assert account.notice().startswith("a split needs another 51MiB")
    disk.f_bavail += 51
    assert await account.measure() == 151 * MIB
    assert account.reserve(needs)


def test_a_disk_without_a_reserve_keeps_a_margin(disk):
    assert account_with(0).spare_bytes() == 209 * MIB


def test_a_file_system_without_a_size_has_space(disk):
    disk.f_blocks = disk.f_bfree = disk.f_bavail = 0
    assert account_with(100).reserve({"a split": MIB})


def test_reservations_of_neighbours_count(disk):
    account = account_with(100)
    account.neighbour_bytes = 60 * MIB
    assert not account.reserve({"a split": 50 * MIB})
    assert account.notice().startswith("a split needs another 10MiB")
    assert not account.claim("a snapshot", 66 * MIB, 225 * MIB, 100 * MIB)
    assert account.claim("a snapshot", 65 * MIB, 225 * MIB, 100 * MIB)
    assert account.obstacle("a merge", ()).startswith("a merge needs at least another 25MiB")


def test_refused_job_is_reported_until_it_stops_retrying(disk):
    clock = SimpleNamespace(monotonic_ms=lambda: now_ms)
    account, now_ms = DiskAccount(account_with(100).disk, clock), 0
    assert not account.claim("a snapshot", 200 * MIB, 225 * MIB, 100 * MIB)
    assert account.notice().startswith("a snapshot needs another 75MiB") and not account.reserved
    now_ms = 10_000
    assert not account.notice()
