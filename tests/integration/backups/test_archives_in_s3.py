"""Archives in a real S3 store: it may refuse, be slow, or drop the connection."""

from __future__ import annotations

import asyncio
import socket
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest
from flotta_admin.backups.archiver import archiver, backup_schedule, rounds
from flotta_admin.backups.shard_client import ShardClient
from flotta_admin.cluster import presence
from flotta_backup.stores import s3_store
from flotta_backup.stores.store import Store, StoredFile, StoreFailed
from flotta_cluster.errors import Unavailable

from tests.harness.backups.s3_server import KEY, READER, SECRET, S3Server, s3_server
from tests.harness.cluster.whole_cluster import WholeCluster, running
from tests.harness.gateway.fake_cluster import StallingProxy
from tests.harness.waiting import until
from tests.integration.backups.archive_steps import archived
from tests.integration.backups.backup_commands import flotta
from tests.integration.backups.backup_tables import KEYS, create, fill, rows
from tests.integration.backups.restore_times import named, newest_change_ms

pytestmark = pytest.mark.system


@pytest.fixture(scope="module")
def s3(tmp_path_factory: pytest.TempPathFactory) -> Iterator[S3Server]:
    with s3_server(tmp_path_factory.mktemp("s3")) as server:
        yield server


@pytest.fixture(autouse=True)
def quickly(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rounds, "EVERY_S", 0.3)
    monkeypatch.setattr(backup_schedule, "PAUSE_MS", 200)
    monkeypatch.setattr(archiver, "AGAIN_S", 0.2)
    monkeypatch.setattr(presence, "PERIOD_S", 0.2)


def put(store: Store, name: str, *pieces: bytes) -> None:
    with store.new(name) as file:
        for piece in pieces:
            file.write(piece)
        file.finish()


def test_files_appear_only_when_complete(s3: S3Server) -> None:
    store = s3.store("whole")
    assert store.files() == []
    with store.new("full-1/manifest.json") as file:
        file.write(b"half")
    assert store.files() == []
    put(store, "full-1/manifest.json", b"who", b"le")
    put(store, "changes-1.log", b"one")
    assert store.files() == [StoredFile("changes-1.log", 3), StoredFile("full-1/manifest.json", 5)]
    assert b"".join(store.read("full-1/manifest.json")) == b"whole"
    with pytest.raises(FileExistsError):
        store.new("changes-1.log")
    with pytest.raises(FileNotFoundError):
        next(store.read("changes-2.log"))
    store.remove(["full-1/manifest.json", "missing", "changes-1.log"])
    assert store.files() == []


@pytest.mark.parametrize("checksums", [False, True])
def test_large_file_uses_multipart_upload(s3: S3Server, monkeypatch: pytest.MonkeyPatch, checksums: bool) -> None:
    monkeypatch.setattr(s3_store, "PART_BYTES", 5 << 20)
    store, pieces = s3.store(f"large-{checksums}"), [bytes([n]) * (1 << 20) for n in range(12)]
    store._s3 = store._client(checksums=checksums)
    with store.new("full-1/a.rows") as file:
        for piece in pieces:
            file.write(piece)
    assert store.files() == []
    put(store, "full-1/a.rows", *pieces)
    assert store.files() == [StoredFile("full-1/a.rows", 12 << 20)]
    assert b"".join(store.read("full-1/a.rows")) == b"".join(pieces)


@pytest.mark.parametrize(
    ("given", "words"),
    [
        ({"secret": "wrong"}, "refuses: The request signature we calculated does not match"),
        ({"key": "nobody"}, "refuses: The access key ID you provided does not exist"),
        ({"key": READER}, "refuses: "),
    ],
)
def test_refusal_gives_a_clear_error(s3: S3Server, given: dict[str, str], words: str) -> None:
    store = s3.store("refused", **given)
    with pytest.raises(StoreFailed) as caught:
        put(store, "changes-1.log", b"one")
        store.files()
    error_text = str(caught.value.strerror)
    assert (
        error_text.startswith(f"http://{s3.address} refuses: ") and "\n" not in error_text and SECRET not in error_text
    )
    if given != {"key": READER}:
        with pytest.raises(StoreFailed, match=words):
            store.files()


def test_missing_bucket_is_reported(s3: S3Server) -> None:
    with pytest.raises(StoreFailed, match=f"there is no bucket nowhere at http://{s3.address}"):
        s3.store("a", bucket="nowhere").files()


def test_no_other_credential_provider_is_consulted(s3: S3Server, monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        other.setblocking(False)
        url = f"http://127.0.0.1:{other.getsockname()[1]}"
        monkeypatch.setenv("AWS_METADATA_ENDPOINT", url)
        monkeypatch.setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", f"{url}/key")
        put(s3.store("keys"), "changes-1.log", b"one")
        with pytest.raises(BlockingIOError):
            other.accept()


async def test_slow_or_unreachable_store_gives_a_clear_error(s3: S3Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(s3_store, "PART_BYTES", 5 << 20)
    monkeypatch.setattr(s3_store, "RETRIES", 0)
    proxy = await StallingProxy(s3.address).start()
    store = s3.store("stalled", timeout_ms=1_000, address=proxy.address)

    def broken_off() -> None:
        with store.new("full-1/a.rows") as file:
            for n in range(12):
                if n == 6:
                    proxy.stall()
                file.write(bytes(1 << 20))
            file.finish()

    with pytest.raises(StoreFailed, match="does not answer in time"):
        await asyncio.to_thread(broken_off)
    for thread in threading.enumerate():
        if thread.name == s3_store.DISCARD:
            await asyncio.to_thread(thread.join)
    await proxy.stop()
    with pytest.raises(StoreFailed, match="cannot be reached, or the link broke"):
        await asyncio.to_thread(store.files)
    assert await asyncio.to_thread(s3.store("stalled").files) == []


async def test_deleted_range_is_restored_from_s3_into_either_cluster(s3: S3Server, tmp_path: Path) -> None:
    place, backups = "s3://backups/of/orders", tmp_path / "b"
    backups.mkdir()
    reaches = s3.settings()
    async with running(tmp_path / "c", nodes=1, backup_dir=backups, of_admin={"archive": place, **reaches}) as cluster:
        await cluster.create(2, 1)
        await create(cluster, "orders", 2)
        await fill(cluster, "orders", KEYS[:150])
        await archived(cluster)
        await fill(cluster, "orders", KEYS[100:])
        before, until_ms = await rows(cluster, "orders"), await newest_change_ms(cluster, "orders") + 1
        await cluster.client.table("orders").delete_range(start="050", end="150")
        shown = await archived(cluster)
        assert (shown["archive"], shown["problem"]) == (place, None)
        order = ("restore", place, "--until", named(until_ms), "--table", "orders", "--as")
        done = await flotta(cluster, *order, "orders-before", "--wait")
        assert "200 keys of 2 shards into 2 of orders-before" in done["outcome"]
        assert ", with all changes before 20" in done["outcome"]
        assert await rows(cluster, "orders-before") == before
        assert list(backups.iterdir()) == []
    async with running(tmp_path / "new", nodes=1, backup_dir=backups, of_admin=reaches) as new:
        await until(new.takes_a_restore)
        await flotta(new, *order, "again", "--wait")
        assert await rows(new, "again") == before
        assert "there is no archive in s3://backups/none" in await flotta(new, "restore", "s3://backups/none", code=1)
        assert "must name a folder in the bucket" in await flotta(new, "restore", "s3://backups/../x", code=2)
        assert "supported only for archives" in await flotta(new, "backup", place, code=2)


def reports(cluster: WholeCluster, words: str) -> Callable[[], Awaitable[bool]]:
    async def is_reported() -> bool:
        found = (await cluster.web.get("/admin/cluster/findings")).json()["findings"]
        return any(one["kind"] == "archive-failing" and words in one["text"] for one in found)

    return is_reported


async def broken(*_: object, **__: object) -> int:
    raise Unavailable("the node is away")


async def test_cluster_survives_store_outage_and_archives_changes_later(
    s3: S3Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(s3_store, "RETRIES", 0)
    proxy = await StallingProxy(s3.address).start()
    of_admin: dict[str, Any] = {
        "archive": "s3://backups/lost",
        "s3_timeout_ms": 2_000,
        **s3.settings(address=proxy.address),
    }
    backups = tmp_path / "b"
    async with AsyncExitStack() as stack:
        stack.push_async_callback(proxy.stop)  # an event loop with an open server never closes
        cluster = await stack.enter_async_context(
            running(tmp_path / "c", nodes=1, backup_dir=backups, of_admin=of_admin)
        )
        await cluster.create(1, 1)
        await create(cluster, "orders", 1)
        await archived(cluster)
        await fill(cluster, "orders", KEYS[:100])
        await archived(cluster)
        proxy.stall()
        await fill(cluster, "orders", KEYS[100:])
        await until(reports(cluster, "the archive in s3://backups/lost does not work: its S3 service is unreachable"))
        with monkeypatch.context() as patched:
            patched.setattr(archiver, "ANSWER_S", 0.5)
            assert "the archive in s3://backups/lost does not work" in await flotta(cluster, "archive", code=4)
        stopped_ms = time.time() * 1000
        proxy.flow()
        found = await archived(cluster)
        assert (found["problem"], found["gaps"], found["until_ms"] >= stopped_ms) == (None, [], True)
        order = ("restore", "s3://backups/lost", "--table", "orders", "--as", "copy", "--wait")
        with monkeypatch.context() as patched:
            patched.setattr(ShardClient, "load", broken)
            assert "run the same restore again" in (await flotta(cluster, *order, code=6))["outcome"]
        assert len(list(backups.glob("s3+*"))) == 1
        assert "200 keys" in (await flotta(cluster, *order))["outcome"]
        assert not list(backups.glob("s3+*"))
        await proxy.stop()
        answer = await cluster.web.post("/admin/restores", json={"directory": "s3://backups/lost"})
        assert (answer.status_code, "cannot be reached, or the link broke" in answer.text) == (503, True)


async def test_s3_archive_can_be_checked_with_standard_aws_variables(
    s3: S3Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    place = "s3://backups/checked"
    of_admin = {"archive": place, **s3.settings()}
    async with running(tmp_path / "c", nodes=1, backup_dir=None, of_admin=of_admin) as cluster:
        await cluster.create(1, 1)
        await cluster.client.put("key", "value")
        await archived(cluster)
        assert "\nflotta_admin_backup_last_success_timestamp_seconds " in (await cluster.web.get("/metrics")).text
        monkeypatch.delenv("AWS_ACCESS_KEY_ID", raising=False)
        assert "s3_region is missing" in await flotta(cluster, "check", place, code=2)
        for name, value in {"ENDPOINT_URL": f"http://{s3.address}", "ACCESS_KEY_ID": KEY}.items():
            monkeypatch.setenv(f"AWS_{name}", value)
        assert "s3_secret_access_key is missing" in await flotta(cluster, "check", place, code=2)
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", SECRET)
        found = await flotta(cluster, "check", place)
        assert found["problems"] == [] and len(found["files"]) > 1
        assert "needs a local directory" in await flotta(cluster, "check", place, "--restore", code=2)
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
        assert "refuses: The request signature" in await flotta(cluster, "check", place, code=4)
