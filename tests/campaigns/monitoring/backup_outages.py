"""Scenarios of backups and the archive."""

from __future__ import annotations

import shutil
from contextlib import contextmanager

from flotta_backup.format.files import read_manifest
from flotta_backup.format.manifest import encode

from tests.harness.backups.fake_s3 import fake_s3
from tests.harness.cluster.process_cluster import until

DAY_MS = 86_400_000


@contextmanager
def aged_backup(cluster):
    """The only backup in `backup_dir` is three days old."""
    file = cluster.folder / "data" / "backups" / "first" / "manifest.json"
    manifest = read_manifest(file.parent)
    times = {"begun_ms": manifest.begun_ms - 3 * DAY_MS, "ended_ms": manifest.ended_ms - 3 * DAY_MS}
    file.write_bytes(encode(manifest.model_copy(update=times)))
    yield
    file.write_bytes(encode(manifest))


async def archive_into(cluster, bucket):
    await cluster.reconfigure(
        "admin",
        FLOTTA_ADMIN_ARCHIVE="s3://backups/archive",
        FLOTTA_ADMIN_S3_ENDPOINT=bucket.url,
        FLOTTA_ADMIN_S3_ACCESS_KEY_ID="key",
        FLOTTA_ADMIN_S3_SECRET_ACCESS_KEY="secret",
    )

    async def is_restorable():
        _, archive = await cluster.processes.admin("GET", "/admin/archive")
        return archive.get("from_ms") and not archive["waiting"]

    await until(is_restorable, "the archive has full backups")


async def end_archive(cluster):
    await cluster.reconfigure("admin")
    await cluster.flotta("archive", "--end")


async def no_backup(cluster):
    """No backup was ever made."""
    shutil.rmtree(cluster.folder / "data" / "backups" / "first")
    await cluster.reconfigure("admin")
    yield ("FlottaNoBackup",)
    await cluster.flotta("backup", "first", "--wait")


async def old_backup(cluster):
    """The newest backup is three days old."""
    with aged_backup(cluster):
        await cluster.reconfigure("admin")
        yield ("FlottaBackupOld",)
        await cluster.flotta("backup", "second", "--wait")
        yield
        shutil.rmtree(cluster.folder / "data" / "backups" / "second")


async def s3_archive(cluster):
    """None: the local backup is old, but an archive in S3 has a new one."""
    with fake_s3() as bucket, aged_backup(cluster):
        await archive_into(cluster, bucket)
        yield ()
        yield
    await end_archive(cluster)


async def archive_stalled(cluster):
    """The S3 store of the archive refuses all requests."""
    with fake_s3() as bucket:
        await archive_into(cluster, bucket)
        bucket.before = lambda _: (403, "AccessDenied", "Access Denied")
        yield "FlottaArchiveBehind", "FlottaProblem archive-failing"
        bucket.before = lambda _: None
        yield
        await end_archive(cluster)
