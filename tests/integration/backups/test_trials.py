"""`flotta check DIR --restore` restores a sample of a backup into a cluster of its own, and leaves nothing behind."""

from __future__ import annotations

import asyncio
import os
import signal
import time
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from flotta import Client, PermissionDeniedError, Schedule
from flotta.command_line.scratch_cluster import RESERVE_BYTES, ScratchCluster
from flotta.local_cluster import look
from flotta.models import Put
from flotta_admin.backups.inventory.backup_folder import BackupFolder
from flotta_backup.comparison import differences
from flotta_backup.format import files
from flotta_backup.trials import last_trial
from flotta_runtime.clock import SYSTEM_CLOCK
from flotta_runtime.process import disk_watch
from flotta_runtime.process.disk_space import DiskSpace
from flotta_storage.queues.ticker import ROUND_MS
from flotta_storage.settings import StorageSettings

from tests.harness.backups.made_archive import MadeArchive, MadeTable
from tests.harness.client.built_command_line import command_line
from tests.harness.cluster.whole_cluster import running
from tests.integration.backups.backup_commands import flotta

NOW_MS = 1_798_104_600_000


@pytest.fixture(autouse=True)
def temporary(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    folder = tmp_path / "temporary"
    folder.mkdir()
    monkeypatch.setenv("TMPDIR", str(folder))
    monkeypatch.setattr("tempfile.tempdir", None)
    return folder


def made(folder: Path) -> Path:
    table = MadeTable("orders", "t10009", 2)
    for n in range(20):
        table.put(NOW_MS + n, b"%d" % n, b"value")
    return MadeArchive(folder / "made", [table]).save(NOW_MS + 1_000, NOW_MS + 2_000).rename(folder / "monday")


async def test_trial_restores_privately_and_the_backup_is_then_retained(
    tmp_path: Path, temporary: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    backups, start, checked = tmp_path / "b", ScratchCluster.start, []

    def start_and_check(scratch: ScratchCluster) -> None:
        start(scratch)
        (data,) = temporary.glob("*/data")
        assert data.parent.stat().st_mode & 0o077 == 0
        with Client(look(data).addresses["gateway"], timeout_ms=30_000) as client, pytest.raises(PermissionDeniedError):
            client.get("key")
        checked.append(data)

    run_operation = ScratchCluster.run_operation

    def run_and_let_schedules_tick(scratch: ScratchCluster, path: str, **body: Any) -> Any:
        operation = run_operation(scratch, path, **body)
        if path == "restores":
            time.sleep(2 * ROUND_MS / 1000)  # nothing signals that a round has added no job
        return operation

    monkeypatch.setattr(ScratchCluster, "start", start_and_check)
    monkeypatch.setattr(ScratchCluster, "run_operation", run_and_let_schedules_tick)
    async with running(tmp_path / "c", nodes=1, backup_dir=backups) as cluster:
        await cluster.create(2, 1)
        await cluster.client.create_table("with-tags", shards=2, replicas=1, tags=True)
        await cluster.client.create_table("closed", shards=1, replicas=1)
        await flotta(cluster, "credential", "create", "app")
        await flotta(cluster, "credential", "revoke", "anonymous", "--table", "closed")
        await cluster.client.batch(
            [Put(f"k{n}", f"value {n}", ttl_ms=86_400_000 if n % 2 else None) for n in range(50)]
        )
        for n in range(30):
            await cluster.client.table("with-tags").put(f"{{{n % 5}}}:{n}", b"\xff" * n)
        queue = cluster.client.queue("mail", str)
        await queue.put("held")
        await queue.put("delayed", delay_ms=5_000)
        async with queue.consume(lease_ms=5_000) as consumer, cluster.client.lock("held"):
            held = await consumer.take()
            await queue.set_schedules([Schedule("often", "* * * * * *", "tick")])
            await cluster.client.put("expires", "before the trial", ttl_ms=10_000)
            done = await flotta(cluster, "backup", "monday", "--wait")
            await consumer.ack(held)
        assert done["status"] == "DONE", done
        async with asyncio.timeout(60):
            while await cluster.client.get("expires"):  # noqa: ASYNC110 - nothing signals an expiry
                await asyncio.sleep(0.2)
        found = await flotta(cluster, "check", str(backups / "monday"), "--restore")
        assert found["problems"] == [] and checked
        counts = {one["table"]: (one["rows"], one["all_rows"]) for one in found["tables"]}
        assert min(counts.pop("queues")) > 0
        assert min(counts.pop("ns/flotta-locks")) > 0
        assert counts == {"default": (51, 51), "with-tags": (30, 30), "closed": (0, 0)}
        (monday,) = BackupFolder(backups, SYSTEM_CLOCK).look().backups
        assert monday.trial is not None
        assert (monday.trial.ended_ms, monday.is_good) == (files.read_manifest(backups / "monday").ended_ms, True)
        outcomes = [
            (await flotta(cluster, "backup", name, "--keep", "1ms", "--confirm-keep", "--wait"))["outcome"].partition(
                "; "
            )[2]
            for name in ("tuesday", "wednesday")
        ]
        assert outcomes == ["", "removed as too old: tuesday"]
        assert sorted(os.listdir(backups)) == ["monday", "monday.tried", "wednesday"]
    assert os.listdir(temporary) == []


def test_difference_is_reported_and_recorded(tmp_path: Path, temporary: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The cluster is played by a copy of the sample in which a value is another one."""

    def run_operation(self: ScratchCluster, order: str, directory: str) -> Any:
        if order == "backups":
            table = MadeTable("orders", "t10009", 2)
            for n in range(20):
                table.put(NOW_MS + n, b"%d" % n, b"value" if n != 7 else b"other")
            MadeArchive(self.backups / "made", [table]).save(1_000, 2_000).rename(self.backups / directory)
        return {"status": "DONE"}

    monkeypatch.setattr(ScratchCluster, "start", lambda self: None)
    monkeypatch.setattr(ScratchCluster, "run_operation", run_operation)
    directory = made(tmp_path)
    ended = CliRunner(env={"COLUMNS": "300"}).invoke(command_line(), ["check", str(directory), "--restore"])
    assert ended.exit_code == 1, ended.output
    assert (
        "problem: orders: 1 of 20 rows differ after the restore; the first, '7', has a different value" in ended.stdout
    )
    found = last_trial(directory)
    assert found is not None and found.problem.startswith("orders: 1 of 20 rows differ")
    assert os.listdir(temporary) == []


def test_each_kind_of_difference_has_a_message(tmp_path: Path) -> None:
    saved = {row.key: row for row in _rows(made(tmp_path))}
    assert differences("orders", saved, dict(saved), 0) == []
    row = saved[b"5"]
    for changed, words in (
        (row._replace(value=b""), "has a different value"),
        (row._replace(version=1), "has a different version"),
        (row._replace(create_ms=1), "has a different creation time"),
        (row._replace(update_ms=1), "has a different update time"),
        (row._replace(expire_ms=1), "has a different expiry time"),
        (None, "is missing"),
    ):
        restored = {key: one for key, one in (saved | {b"5": changed}).items() if one is not None}
        (difference,) = differences("orders", saved, restored, 0)
        assert difference == f"orders: 1 of 20 rows differ after the restore; the first, '5', {words}"
    assert "'x', was not in the backup" in differences("orders", saved, saved | {b"x": row}, 0)[0]
    expiring = saved | {b"5": row._replace(expire_ms=9)}
    del saved[b"5"]
    assert differences("orders", expiring, saved, 9) == []
    assert "'5', is missing" in differences("orders", expiring, saved, 8)[0]


def _rows(directory: Path) -> list[Any]:
    shards = files.read_manifest(directory).shards
    return [row for shard in shards for rows in files.read_rows(directory, shard) for row in rows]


@pytest.mark.parametrize(
    ("arguments", "code", "words"),
    [
        (["--restore"], 2, "--restore needs a backup"),
        (["nothing", "--restore"], 1, "there is no complete backup"),
        (["monday", "--restore", "--timeout", "soon"], 2, "is not a duration"),
        (["monday", "--restore", "--timeout", "1ms"], 4, "did not start in time"),
    ],
)
def test_trial_that_cannot_run_records_no_result(
    tmp_path: Path, temporary: Path, monkeypatch: pytest.MonkeyPatch, arguments: list[str], code: int, words: str
) -> None:
    made(tmp_path)
    monkeypatch.chdir(tmp_path)
    refused = CliRunner().invoke(command_line(), ["check", *arguments])
    assert (refused.exit_code, words in refused.stderr) == (code, True), refused.output
    assert list(tmp_path.glob("*.tried")) == os.listdir(temporary) == []


@pytest.mark.parametrize(("free_bytes", "code"), [(600 << 20, 4), (10 << 30, 1)])
def test_full_disk_during_trial_is_not_blamed_on_backup(
    tmp_path: Path, temporary: Path, monkeypatch: pytest.MonkeyPatch, free_bytes: int, code: int
) -> None:
    assert StorageSettings.model_fields["disk_reserve_bytes"].default == RESERVE_BYTES

    class Refusing:
        def post(self, *_: str, body: Any) -> Any:
            return {"operation": {"id": 1, "status": "FAILED", "outcome": "puts are refused"}}

    monkeypatch.setattr(ScratchCluster, "start", lambda self: setattr(self, "_api", Refusing()))
    monkeypatch.setattr(disk_watch, "disk_space_of", lambda _, reserve: DiskSpace(free_bytes, 100 << 30, reserve))
    directory = made(tmp_path)
    ended = CliRunner(env={"COLUMNS": "300"}).invoke(command_line(), ["check", str(directory), "--restore"])
    assert ended.exit_code == code, ended.output
    if code == 4:
        assert f"the disk of {temporary} is nearly full (600MiB of 100GiB free)" in ended.stderr
    assert (last_trial(directory) is None) == (code == 4)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_a_trial_that_is_stopped_leaves_nothing(
    tmp_path: Path, temporary: Path, monkeypatch: pytest.MonkeyPatch, number: signal.Signals
) -> None:
    """The signal comes while the trial waits for its cluster."""
    processes = []

    def signal_instead(scratch: ScratchCluster, _what: str) -> None:
        assert os.listdir(temporary) and callable(signal.getsignal(number))
        processes.append(scratch._process)
        signal.raise_signal(number)

    monkeypatch.setattr(ScratchCluster, "_pause", signal_instead)
    before = signal.signal(number, signal.SIG_DFL)  # also if these tests run under nohup
    try:
        ended = CliRunner().invoke(command_line(), ["check", str(made(tmp_path)), "--restore"])
    finally:
        signal.signal(number, before)
    assert ended.exit_code == 128 + number, ended.output
    (process,) = processes
    assert process is not None and process.poll() is not None
    assert os.listdir(temporary) == []
