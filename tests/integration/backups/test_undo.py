"""`flotta table undo` on copies that a real restore has made."""

from __future__ import annotations

import asyncio
import json
import re
from dataclasses import replace
from unittest import mock

import pytest
from click.testing import CliRunner
from flotta import Client, IndexField, VersionMismatchError
from flotta.bulk import undoing
from flotta.bulk.undo_plan import Restore
from flotta.bulk.undo_writes import UndoWriter
from flotta.models import Put
from flotta_admin.backups.restoring import restored_tables
from flotta_admin.backups.restoring.archive_restore import RestoreAsOf
from flotta_backup.expired_rows import ExpiredRows
from flotta_cluster.errors import PreconditionFailed
from flotta_coordinator import wire

from tests.harness.client.built_command_line import command_line
from tests.harness.cluster.held_upgrades import held_cluster
from tests.harness.cluster.whole_cluster import running
from tests.harness.waiting import until
from tests.integration.backups.archive_steps import ARCHIVING, archived, quickly
from tests.integration.backups.backup_commands import flotta

__all__ = ["quickly"]  # the fixture
DAY_MS = 86_400_000


@pytest.fixture
async def cluster(tmp_path):
    async with running(tmp_path / "data", nodes=1, backup_dir=tmp_path / "backups") as cluster:
        await cluster.create(1, 1)
        yield cluster


async def copy(cluster, table, name):
    """Returns the status of the restore."""
    await cluster.ended(await cluster.order("/admin/backups", directory=name, tables=[table]))
    restore = await cluster.order("/admin/restores", directory=name, tables=[table], names={table: name})
    return (await cluster.ended(restore))["status"]


async def undo(cluster, table, *flags, code=0, before="before", after="after"):
    gateway = f"127.0.0.1:{cluster.gateway.port}"
    runner = CliRunner(env={"FLOTTA_GATEWAY": gateway, "FLOTTA_CONFIG": "", "XDG_CONFIG_HOME": str(cluster.folder)})
    arguments = ["table", "undo", table, "--before", before, "--after", after, *flags]
    ended = await asyncio.to_thread(runner.invoke, command_line(), arguments)
    assert ended.exit_code == code, (ended.output, ended.exception)
    return ended


async def values(table, *prefix):
    return {entry.key: entry.value async for entry in table.scan(*prefix)}


async def has_one_shard(table):
    return [len(page.revisions) async for page in table.scan("stable").pages()] == [1]


async def test_rows_and_ttls_are_reverted_and_later_writes_and_queues_are_kept(cluster, monkeypatch):
    await cluster.client.create_table("orders", shards=2, replicas=1, tags=True)
    table = cluster.client.table("orders")
    queue = cluster.client.queue("mail", str, table="orders")
    await table.batch([Put(f"many:{n:03}", "good") for n in range(600)])
    await table.put_many(dict.fromkeys(["changed", "deleted", "expired", "later", "same-later", "stable"], "good"))
    await table.put("ttl", "good", ttl_ms=DAY_MS)
    expire_ms = (await table.get("ttl")).expire_time_ms
    await copy(cluster, "orders", "before")
    expected = await values(table)

    await table.rewrite(lambda _: "bad", "many:")
    await table.put_many(dict.fromkeys(["changed", "inserted", "later", "same-later", "ttl"], "bad"))
    await table.delete("deleted")
    await table.touch("expired", ttl_ms=1)
    await queue.put("job")
    await copy(cluster, "orders", "after")
    later = {b"later": b"new", b"same-later": b"bad", b"unrelated": b"new"}
    await table.put_many(later)
    await cluster.order("/admin/tables/orders/shards", num_shards=1)
    await until(lambda: has_one_shard(table))
    await cluster.client.set_table_options("orders", default_ttl_ms=7 * DAY_MS)
    damaged = await values(table)

    lines = (await undo(cluster, "orders", "--dry-run", code=3)).stdout.splitlines()
    assert [line for line in lines[:-1] if "many:" not in line] == [
        "would update changed",
        "would insert deleted",
        "would insert expired",
        "would delete inserted",
        "skipped later: it was changed after the time of --after",
        "skipped same-later: it was changed after the time of --after",
        "would update ttl",
    ]
    assert lines[-1].startswith("605 rows would be reverted, 0 already reverted, 2 skipped, ")
    swapped = await undo(cluster, "orders", "--prefix", "changed", code=2, before="after", after="before")
    assert "--before is newer than --after" in swapped.stderr
    assert await values(table) == damaged

    def interrupt(*_):
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(undoing.Undo, "_retry_conflicts", interrupt)
        interrupted = await undo(cluster, "orders", "--prefix", "many:0", code=5)
    assert "so far, 100 rows reverted" in interrupted.stderr

    *rows, summary = map(json.loads, (await undo(cluster, "orders", "--json", code=3)).stdout.splitlines())
    assert [(row["key"], row["verdict"]) for row in rows] == [
        ("later", "changed_later"),
        ("same-later", "changed_later"),
    ]
    counts = {verdict: number for verdict, number in summary["counts"].items() if number}
    jobs = {key: value for key, value in damaged.items() if key.startswith(b"!q{")}
    assert counts.pop("ignored") == len(jobs)
    assert counts == {"update": 502, "insert": 2, "delete": 1, "already_reverted": 100, "changed_later": 2}
    assert await values(table) == expected | later | jobs
    assert (await table.get("ttl")).expire_time_ms == pytest.approx(expire_ms, abs=60_000)
    assert [entry.expire_time_ms for entry in await table.get_many(["changed", "deleted", "expired"])] == [0, 0, 0]
    assert (await undo(cluster, "orders", code=3)).stdout.splitlines()[-1].startswith("0 rows reverted, 605 already")


async def test_unique_conflicts_are_retried_and_listed(cluster, monkeypatch):
    monkeypatch.setattr(undoing, "BATCH_ROWS_MAX", 1)  # so that `ann` is written while `zoe` has her address
    await cluster.client.create_table("users", shards=1, replicas=1)
    table = cluster.client.table("users", dict)
    await table.create_index("email", [IndexField("email", str)], unique=True)
    await table.put_many({"ann": {"email": "a"}, "bob": {"email": "b"}})
    await copy(cluster, "users", "before")
    await table.delete_many(["ann", "bob"])
    await table.put("zoe", {"email": "a"})
    await copy(cluster, "users", "after")
    await table.put("eve", {"email": "b"})

    assert "cannot find conflicts" in (await undo(cluster, "users", "--dry-run")).stderr
    conflict, summary = (await undo(cluster, "users", code=3)).stdout.splitlines()
    assert conflict.startswith("conflict bob: ") and "email" in conflict
    assert summary == "2 rows reverted, 0 already reverted, 0 skipped, 1 unique conflict"
    assert await values(table) == {b"ann": {"email": "a"}, b"eve": {"email": "b"}}


async def creation_times(table):
    return {entry.key: entry.create_time_ms async for entry in table.scan()}


async def test_creation_times_are_kept_and_deletions_are_undone_alone(cluster):
    await cluster.client.create_table("notes", shards=2, replicas=1)
    table = cluster.client.table("notes", dict)
    by_creation = await table.create_index("by_creation", ["$created"])
    deleted = [f"deleted-{n}" for n in range(8, 0, -1)]
    for key in (*deleted, "changed", "recreated"):
        await table.put(key, {"n": 1})
    order = [entry.key async for entry in by_creation.scan()]
    times = await creation_times(table)
    await copy(cluster, "notes", "before")
    await table.delete_many([*deleted, "recreated"])
    await table.put_many({key: {"n": 2} for key in ("changed", "inserted", "recreated")})
    await copy(cluster, "notes", "after")
    damaged = await values(table)

    await undo(cluster, "notes", "--only-deletions")
    assert await values(table) == damaged | {key.encode(): {"n": 1} for key in deleted}
    assert (await undo(cluster, "notes")).stdout == "3 rows reverted, 8 already reverted, 0 skipped\n"
    assert await creation_times(table) == times
    assert [entry.key async for entry in by_creation.scan()] == order


async def test_row_that_is_written_during_the_undo_is_skipped_alone(cluster):
    table = cluster.client.table("default")
    await table.put("b", "later")

    def restore():
        with Client(f"127.0.0.1:{cluster.gateway.port}") as client:
            requests = [Restore(key, b"old", if_version=0, create_time_ms=5) for key in (b"a", b"b", b"c")]
            future = Restore(b"d", b"old", if_version=0, create_time_ms=1 << 60)
            return UndoWriter(client, "default").batch([*requests, future])

    responses = await asyncio.to_thread(restore)
    assert [type(response) for response in responses] == [int, VersionMismatchError, int, int]
    assert await values(table) == {b"a": b"old", b"b": b"later", b"c": b"old", b"d": b"old"}
    times = await creation_times(table)
    assert (times[b"a"], times[b"c"], times[b"d"]) == (5, 5, (await table.get("d")).update_time_ms)


async def test_rows_keep_their_expiry_times_unless_these_have_passed(cluster):
    table = cluster.client.table("default")
    later_ms = 4_000_000_000_000
    version = await table.put("replaced", "bad")
    requests = [
        Restore(b"inserted", b"old", 0, later_ms, 1, create_time_ms=5),
        Restore(b"updated", b"old", await table.put("updated", "bad"), later_ms, 1),
        Restore(b"expired", b"old", 0, 5, 1, create_time_ms=5),
        Restore(b"replaced", b"old", version, 5, 1),
    ]

    def restore():
        with Client(f"127.0.0.1:{cluster.gateway.port}") as client:
            return UndoWriter(client, "default").batch(requests)

    assert [type(response) for response in await asyncio.to_thread(restore)] == [int, int, type(None), int]
    expiries = {entry.key: entry.expire_time_ms async for entry in table.scan()}
    assert expiries == {b"inserted": later_ms, b"updated": later_ms}


async def test_held_upgrade_refuses_to_reorder_an_index(tmp_path):
    async with held_cluster(tmp_path / "data", nodes=1, backup_dir=tmp_path / "backups") as cluster:
        await cluster.client.create_table("notes", shards=1, replicas=1)
        table = cluster.client.table("notes", dict)
        await table.create_index("by_creation", ["$created"])
        await table.put("a", {})
        await copy(cluster, "notes", "before")
        await table.delete("a")
        await copy(cluster, "notes", "after")

        refusal = (await undo(cluster, "notes", code=3)).stderr
        assert "index by_creation" in refusal and "flotta upgrade finish" in refusal
        assert await values(table) == {}
        await table.drop_index("by_creation")
        assert "get a new $created" in (await undo(cluster, "notes")).stderr
        assert await values(table) == {b"a": {}}


async def test_restore_counts_expired_rows_and_extends_their_ttls(cluster):
    await cluster.client.put("lasting", "1")
    await cluster.client.put("short", "1", ttl_ms=DAY_MS)
    saved = await cluster.client.get("short")
    await flotta(cluster, "backup", "b", "--wait")

    async def restore(name, *flags):
        return (await flotta(cluster, "restore", "b", "--table", "default", "--as", name, *flags, "--wait"))["outcome"]

    extend = ExpiredRows.extend
    with mock.patch.object(
        ExpiredRows, "extend", lambda self, table, rows, now_ms: extend(self, table, rows, now_ms + DAY_MS)
    ):
        assert re.match(r"1 keys .*; 1 other key expired", await restore("plain"))
        assert (await restore("extended", "--extend-ttls", "7d")).startswith("2 keys ")
    assert (await cluster.client.table("extended").get("short")).expire_time_ms == saved.expire_time_ms + 7 * DAY_MS


async def test_writes_to_the_earlier_copy_do_not_reach_the_live_table(cluster):
    good = dict.fromkeys([b"changed", b"deleted-in-copy", b"edited-in-copy"], b"good")
    await cluster.client.put_many(good)
    await copy(cluster, "default", "before")
    await cluster.client.put("changed", "bad")
    await copy(cluster, "default", "after")
    await cluster.client.table("before").delete("deleted-in-copy")
    await cluster.client.table("before").put("edited-in-copy", "edit")

    assert (await undo(cluster, "default", code=3)).stdout.endswith("1 row reverted, 0 already reverted, 2 skipped\n")
    assert await values(cluster.client) == good
    await undo(cluster, "default", "--trust-copies")
    assert await values(cluster.client) == {b"changed": b"good", b"edited-in-copy": b"edit"}


async def test_locks_and_unsuitable_copies_are_refused(cluster, monkeypatch):
    async def fail(*_):
        raise PreconditionFailed("interrupted")

    await cluster.client.create_table("tagged", shards=1, replicas=1, tags=True)
    await copy(cluster, "default", "after")
    monkeypatch.setattr(restored_tables, "finish", fail)
    assert await copy(cluster, "default", "unfinished") == "FAILED"
    for table, before, code, message in (
        ("ns/flotta-locks", "before", 2, "locks are never reverted"),
        ("default", "unfinished", 3, "unfinished is still being restored"),
        ("default", "tagged", 2, "tagged is not a restored copy"),
        ("default", "missing", 1, "missing"),
        ("default", "after", 2, "three different tables"),
    ):
        assert message in (await undo(cluster, table, code=code, before=before)).stderr


async def test_copies_must_come_from_the_live_table_in_order(cluster, monkeypatch):
    """The bad release only deletes rows, so no live row contradicts a wrong pair of copies."""
    for name in ("orders", "other"):
        await cluster.client.create_table(name, shards=1, replicas=1)
    orders = cluster.client.table("orders")
    other = cluster.client.table("other")
    await orders.put_many({"a": "1", "b": "1"})
    await copy(cluster, "orders", "before")
    with monkeypatch.context() as patch:
        restore_tables = wire.restore_tables
        patch.setattr(wire, "restore_tables", lambda request: replace(restore_tables(request), saved_ms=0))
        assert await copy(cluster, "orders", "older-release") == "DONE"
    await orders.delete("a")
    await copy(cluster, "orders", "after")
    twin = await cluster.order("/admin/restores", directory="after", tables=["orders"], names={"orders": "twin"})
    await cluster.ended(twin)

    for table, before, after, flags, message in (
        ("orders", "after", "before", (), "--before is newer than --after"),
        ("orders", "after", "before", ("--trust-copies",), "--before is newer than --after"),
        ("orders", "twin", "after", (), "twin and after are both as of"),
        ("orders", "other", "after", (), "the source and time of other are unknown"),
        ("orders", "before", "other", (), "the source and time of other are unknown"),
        ("orders", "older-release", "after", (), "the source and time of older-release are unknown"),
        ("other", "before", "after", (), "before is a copy of orders (t"),
        ("other", "after", "before", (), "after is a copy of orders (t"),
        ("twin", "before", "after", (), "not of twin (t"),
    ):
        assert message in (await undo(cluster, table, *flags, code=2, before=before, after=after)).stderr
    assert await values(orders) == {b"b": b"1"}
    assert await values(other) == {}

    for flags in ((), ("--prefix", "b")):
        notes = (await undo(cluster, "orders", "--dry-run", *flags)).stderr
        assert re.fullmatch(r"flotta: before is as of \d.*, and after as of \d.*\n", notes)
    assert "has the prefix 'z'" in (await undo(cluster, "orders", "--prefix", "z")).stderr
    for table, before in (("twin", "before"), ("orders", "older-release")):
        assert "because of --trust-copies" in (await undo(cluster, table, "--trust-copies", before=before)).stderr
        assert await values(cluster.client.table(table)) == {b"a": b"1", b"b": b"1"}


async def test_copies_from_an_archive_have_an_origin_unless_they_are_partial(tmp_path, monkeypatch):
    async def restore(name, until_ms):
        await flotta(cluster, "restore", "archive", f"--until={until_ms}", "--table=default", f"--as={name}", "--wait")

    async def make_partial_backup(self, operation):
        return await make_backup(self, operation) + "; PARTIAL: a file is missing"

    async with running(tmp_path / "data", nodes=1, backup_dir=tmp_path / "backups", of_admin=ARCHIVING) as cluster:
        await cluster.create(1, 1)
        await cluster.client.put("key", "good")
        before_ms = (await archived(cluster))["until_ms"]
        await cluster.client.delete("key")
        after_ms = (await archived(cluster))["until_ms"]
        await restore("after", after_ms)
        await restore("before", before_ms)
        make_backup = RestoreAsOf._make_backup
        monkeypatch.setattr(RestoreAsOf, "_make_backup", make_partial_backup)
        await restore("partial", before_ms)

        assert "of partial are unknown" in (await undo(cluster, "default", code=2, before="partial")).stderr
        assert "is newer than" in (await undo(cluster, "default", code=2, before="after", after="before")).stderr
        await undo(cluster, "default")
        assert await values(cluster.client) == {b"key": b"good"}
