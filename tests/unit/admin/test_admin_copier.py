"""A backup exists if and only if its operation is DONE, despite lost replies, shutdowns and cancellations."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from flotta_admin.backups.copier import Copier
from flotta_admin.backups.saving.backup import Backup
from flotta_admin.operations import operation
from flotta_backup.format import files
from flotta_backup.format.manifest import Manifest, SavedTable, ShardFile
from flotta_cluster.errors import Timeout, Unavailable
from flotta_proto.flotta import operator_pb2 as pb
from flotta_runtime.rpc.server import dialer
from flotta_runtime.saved_rows import SavedRow, encode_row
from manual_clock import ManualClock

ROW = SavedRow(b"key", b"value", 1, 1, 1, 0)


class Coordinators:
    """They remember operations. `lost`: how the next answers get lost, by method; requests are carried out all the
    same."""

    def __init__(self, **lost: list[Exception]) -> None:
        self.begun: dict[int, pb.Job] = {}
        self.lost = lost
        self.answering = asyncio.Event()
        self.answering.set()

    async def order(self, method: str, request: Any) -> pb.OrderResponse:
        reply = self._reply(method, request)
        if method == "EndCopy":
            await self.answering.wait()
        self._lose(method)
        return reply

    report = order

    async def operations(self, request: pb.ListJobsRequest) -> pb.ListJobsResponse:
        self._lose("ListJobs")
        return pb.ListJobsResponse(jobs=[self.begun[request.number]])

    def _reply(self, method: str, request: Any) -> pb.OrderResponse:
        if method == "BeginCopy":
            number = len(self.begun) + 1
            self.begun[number] = pb.Job(number=number, status="RUNNING")
            return pb.OrderResponse(success=True, job=self.begun[number])
        operation = self.begun[request.number]
        if operation.status != "RUNNING":
            return pb.OrderResponse(
                message=f"number: operation {operation.number} has ended already: it is {operation.status}"
            )
        if method == "EndCopy":
            operation.status, operation.outcome = "FAILED" if request.failed else "DONE", request.outcome
        return pb.OrderResponse(success=True)

    def _lose(self, method: str) -> None:
        if self.lost.get(method):
            raise self.lost[method].pop(0)


def write(directory: Path) -> Manifest:
    """Write a backup with one row, without completing it."""
    file = files.RowFile(files.begin(directory) / "shard-00000.rows")
    file.write(encode_row(ROW))
    sums = {"rows": 1, "sha256": file.finish(), "file_bytes": file.file_bytes}
    at = {"epoch": 1, "applied_index": 5, "revision": 5, "group_time_ms": 9}
    shard = ShardFile(shard_id="shard-0", shard_index=0, shard_count=1, **at, **sums)
    table = SavedTable(name="default", table_id="default", num_shards=1, replication_factor=1, shards=[shard])
    return Manifest(cluster_id="c", map_version=1, begun_ms=1, ended_ms=2, tables=[table])


def read(directory: Path) -> list[SavedRow]:
    shards = files.read_manifest(directory).shards
    return [row for shard in shards for rows in files.read_rows(directory, shard) for row in rows]


def under_way(number: int) -> bool:
    return any(task.get_name() == f"operation {number}" for task in asyncio.all_tasks())


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(60):
        while not condition():  # noqa: ASYNC110 - an arbitrary condition has no event to await
            await asyncio.sleep(0.001)


def copier_of(coordinators: Any, root: Path) -> Copier:
    return Copier(coordinators, dialer(None, None), ManualClock(), root)


@pytest.fixture(autouse=True)
def quickly(monkeypatch: pytest.MonkeyPatch) -> None:
    async def save(self: Backup, client: Any, copied: Any) -> tuple[Manifest, str]:
        return write(self._directory), ""

    monkeypatch.setattr(Backup, "_save_tables", save)
    monkeypatch.setattr(operation, "REPORT_EVERY_S", 0.05)
    monkeypatch.setattr(operation, "STOP_S", 0.05)


async def test_backup_is_kept_if_the_completion_reply_is_lost(tmp_path: Path) -> None:
    coordinators = Coordinators(EndCopy=[Timeout("slow")], ListJobs=[Unavailable("an election")])
    await copier_of(coordinators, tmp_path).begin_backup("b")
    await until(lambda: not under_way(1))
    assert coordinators.begun[1].status == "DONE"
    assert read(tmp_path / "b") == [ROW]


async def test_backup_is_kept_if_service_stops_before_completion_reply(tmp_path: Path) -> None:
    coordinators = Coordinators()
    coordinators.answering.clear()
    stopping = copier_of(coordinators, tmp_path)
    await stopping.begin_backup("b")
    await until(lambda: coordinators.begun[1].status == "DONE")
    await stopping.close()
    assert not under_way(1)
    assert read(tmp_path / "b") == [ROW]


async def test_complete_backup_is_deleted_after_a_last_moment_cancel(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    coordinators = Coordinators()

    def cancelled(directory: Path, document: bytes) -> None:
        complete(directory, document)
        coordinators.begun[1].status = "CANCELLED"

    complete = files.complete
    monkeypatch.setattr(files, "complete", cancelled)
    await copier_of(coordinators, tmp_path).begin_backup("b")
    await until(lambda: not under_way(1))
    assert os.listdir(tmp_path) == []


async def test_backup_requested_again_right_after_cancel_completes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    coordinators, begun = Coordinators(), asyncio.Event()

    async def save(self: Backup, client: Any, copied: Any) -> tuple[Manifest, str]:
        written = write(self._directory)
        if copied.number == 1:
            begun.set()
            await asyncio.Event().wait()
        await until(lambda: not under_way(1))
        return written, ""

    monkeypatch.setattr(Backup, "_save_tables", save)
    copies = copier_of(coordinators, tmp_path)
    await copies.begin_backup("b")
    await begun.wait()
    coordinators.begun[1].status = "CANCELLED"
    await copies.begin_backup("b")
    await until(lambda: not under_way(2))
    assert coordinators.begun[2].status == "DONE"
    assert read(tmp_path / "b") == [ROW]
