"""Opens a recording of stored data with this release, and compares it with its description."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from flotta import AsyncClient, CompactedError, FlottaError, PermissionDeniedError

from scripts.free_ports import recorded_block
from tests.harness.client.command_line import Operator
from tests.harness.cluster.process_cluster import ProcessCluster, check_agrees
from tests.harness.waiting import until, wait_until
from tests.releases.recording.data_files import Row, describe, rows_of, unpack
from tests.releases.recording.data_processes import FLOTTA, TIMEOUT_S, Server
from tests.releases.recording.data_scenarios import HISTORY_FILES, MIRRORED, mirror_settings
from tests.releases.recording.data_writes import PAGE, Order, embedded_rows, open_members

TIMEOUT_MS = TIMEOUT_S * 1000
SMALL = ("--shards", "1", "--replicas", "1")


@asynccontextmanager
async def started(
    folder: Path, base_port: int, size: int, settings: dict[str, str], dead: str | None = None
) -> AsyncIterator[ProcessCluster]:
    cluster = ProcessCluster(folder, coordinators=size, nodes=size, gateways=1, settings=settings, base_port=base_port)
    with recorded_block(base_port):
        try:
            names = [*cluster.backend_names(), "gateway", "admin"] if dead else []
            await cluster.command("start", *(name for name in names if name != dead))
            yield cluster
        except BaseException:
            print(cluster.tails())
            raise
        finally:
            await cluster.end()


async def read_rows(client: AsyncClient, table: str) -> list[Row]:
    return rows_of([entry async for entry in client.table(table).scan()])


class OpenedCluster:
    def __init__(self, processes: ProcessCluster, client: AsyncClient, description: dict[str, Any]) -> None:
        self._processes = processes
        self._operator = Operator(processes, processes.folder / "flotta.toml")
        self._client = client
        self._release = description["release"]
        self._saved = description["cluster"]

    async def check(self) -> None:
        """A check runs if the recording has its subject."""
        checks = {
            "tables": self._check_rows,
            "split": self._check_split,
            "token": self._check_permissions,
            "transfers": self._check_transfers,
            "page_token": self._check_page_token,
            "index": self._check_index,
            "cursor": self._check_cursors,
            "watch_token": self._check_watch,
            "fencing_token": self._check_lock,
            "jobs": self._check_jobs,
            "schedules": self._check_schedules,
            "unfinished": self._check_unfinished_restore,
            "backup": self._check_backup,
            "archived_until": self._check_archive,
            "mirror_port": self._check_mirror,
        }
        assert self._saved.keys() - checks.keys() <= {"base_port", "index_token", "index_cursor"}
        for subject, check in checks.items():
            if subject in self._saved:
                await check()
        await check_agrees(self._processes, TIMEOUT_S)

    async def check_without(self, dead: str) -> None:
        """The level that the dead node last reported keeps no feature off. Back again, it catches up."""
        await self._check_rows()
        await self._check_permissions()
        await self._check_transfers()
        orders = self._client.table("orders", Order)
        await orders.create_index("by_cents", ["cents"])
        assert await orders.index("by_cents").count() == len(self._saved["tables"]["orders"])
        await self._processes.command("start", dead)
        await self._check_split()
        await check_agrees(self._processes, TIMEOUT_S)

    async def _check_rows(self) -> None:
        for table, rows in self._saved["tables"].items():
            assert await read_rows(self._client, table) == rows, table

    async def _check_split(self) -> None:
        async def read_status() -> str:
            _, operation = await self._processes.admin("GET", f"/admin/ops/{self._saved['split']}")
            return operation.get("status")

        await until(read_status, "the split finishes", TIMEOUT_S, accept=lambda status: status == "DONE")
        await self._check_rows()

    async def _check_permissions(self) -> None:
        async with AsyncClient(self._processes.gateway_address(), timeout_ms=TIMEOUT_MS) as anonymous:
            with pytest.raises(PermissionDeniedError):
                await anonymous.table("secrets").get("password")

    async def _check_transfers(self) -> None:
        """The transfer that was in flight is there whole, or not at all. Its keys can be written again."""
        accounts = self._client.table("accounts")
        keys = [entry.key async for entry in accounts.scan()]
        entries = await accounts.transact(lambda txn: txn.get_many(keys))
        counts = {entry.key.decode(): int(entry.value) for entry in entries}
        for number, acknowledged in enumerate(self._saved["transfers"]):
            assert counts[f"debit:{number}"] == counts[f"credit:{number}"]
            assert counts[f"debit:{number}"] in (acknowledged, acknowledged + 1)
        await accounts.put_many(dict.fromkeys(counts, "0"))

    async def _check_page_token(self) -> None:
        rest = self._client.scan(token=bytes.fromhex(self._saved["page_token"]))
        assert rows_of([entry async for entry in rest]) == self._saved["tables"]["default"][PAGE:]

    async def _check_index(self) -> None:
        index = self._client.table("orders").index("by_customer")
        assert [entry.key.decode() async for entry in index.scan()] == self._saved["index"]
        rest = index.scan(token=bytes.fromhex(self._saved["index_token"]))
        assert [entry.key.decode() async for entry in rest] == self._saved["index"][PAGE:]

    async def _check_cursors(self) -> None:
        page = await self._client.scan().page(PAGE, after=self._saved["cursor"])
        assert rows_of(page.entries) == self._saved["tables"]["default"][PAGE : 2 * PAGE]
        index = self._client.table("orders").index("by_customer")
        page = await index.scan().page(PAGE, after=self._saved["index_cursor"])
        assert [entry.key.decode() for entry in page.entries] == self._saved["index"][PAGE : 2 * PAGE]

    async def _check_watch(self) -> None:
        token = bytes.fromhex(self._saved["watch_token"])
        try:
            async with self._client.table("secrets").watch("watched", after=token) as changes:
                change = await changes.next(timeout_ms=TIMEOUT_MS)
        except CompactedError:
            assert self._release < [0, 4], "only a release without history files loses its changes in a restart"
        else:
            assert change.rows == [(b"watched", b"missed")]

    async def _check_lock(self) -> None:
        async with self._client.lock("report", timeout_ms=TIMEOUT_MS) as lock:
            assert lock.token > self._saved["fencing_token"]

    async def _check_jobs(self) -> None:
        """One of them was running."""
        queue = self._client.queue("mail", int)
        values = []
        async with queue.consume(lease_ms=TIMEOUT_MS) as consumer:
            for _ in self._saved["jobs"]:
                (job,) = await consumer.take(1, timeout_ms=TIMEOUT_MS)
                values.append(job.value)
                await job.ack()
        assert sorted(values) == self._saved["jobs"]
        assert await queue.peek() == []

    async def _check_schedules(self) -> None:
        schedules = await self._client.queue("reports", int).schedules()
        assert [schedule.name for schedule in schedules] == self._saved["schedules"]

    async def _restore(self, source: str, table: str, name: str, *flags: str) -> list[Row]:
        words = ("restore", source, "--table", table, "--as", name, *flags)
        await self._operator.run(*words, "--wait", "--timeout", f"{TIMEOUT_S}s")
        return await read_rows(self._client, name)

    async def _check_unfinished_restore(self) -> None:
        table = self._saved["unfinished"]
        assert await self._restore(table, table, "unfinished") == self._saved["backup"][table]

    async def _check_backup(self) -> None:
        await self._operator.run("check", str(self._processes.folder / "data" / "backups" / "backup"))
        assert await self._restore("backup", "default", "from-backup", *SMALL) == self._saved["backup"]["default"]

    async def _check_archive(self) -> None:
        await self._operator.run("check", str(self._processes.folder / "data" / "backups" / "archive"))
        rows = await self._restore(
            "archive", "default", "from-archive", *SMALL, "--until", self._saved["archived_until"]
        )
        assert rows == self._saved["tables"]["default"]

    async def _check_mirror(self) -> None:
        """It has its rows, and follows the source again, also across the split."""
        folder = self._processes.folder.with_name("mirror")
        settings = mirror_settings(self._processes.gateway_address(), folder / "token") | {"START_ADMIN": "false"}
        async with (
            started(folder, self._saved["mirror_port"], 1, settings) as mirror,
            AsyncClient(mirror.gateway_address(), timeout_ms=TIMEOUT_MS) as client,
        ):
            for table in MIRRORED:
                await self._client.table(table).put("new", '{"customer": "dora", "cents": 1}')
                rows = await read_rows(self._client, table)
                await until(
                    partial(read_rows, client, table), table, TIMEOUT_S, accept=rows.__eq__, retry_on=(FlottaError,)
                )


@asynccontextmanager
async def opened(recording: Path, folder: Path, dead: str | None = None) -> AsyncIterator[OpenedCluster]:
    description = describe(recording)
    saved = description["cluster"]
    await asyncio.to_thread(unpack, recording, folder, "cluster", "mirror")
    async with (
        started(folder / "cluster", saved["base_port"], 3, HISTORY_FILES, dead) as processes,
        AsyncClient(processes.gateway_address(), timeout_ms=TIMEOUT_MS, token=saved.get("token")) as client,
    ):
        yield OpenedCluster(processes, client, description)


async def check_cluster(recording: Path, folder: Path) -> None:
    async with opened(recording, folder) as cluster:
        await cluster.check()


async def check_cluster_without(dead: str, recording: Path, folder: Path) -> None:
    async with opened(recording, folder, dead) as cluster:
        await cluster.check_without(dead)


def check_embedded(recording: Path, folder: Path) -> None:
    saved = describe(recording)["embedded"]
    unpack(recording, folder, "embedded")
    with recorded_block(saved["base_port"]), ExitStack() as stack:
        members = open_members(folder / "embedded", saved["base_port"])
        for member in members:
            stack.callback(member.close)
        for member in members:
            assert embedded_rows(member) == saved["tables"]
        assert members[0].command("sell", b"new") == 1


def check_server(recording: Path, folder: Path, part: str) -> None:
    saved = describe(recording)[part]
    unpack(recording, folder, part)
    server = Server(folder / part, saved["base_port"])
    with recorded_block(saved["base_port"]):
        process = server.start()
        try:
            with server.connect(process) as client:
                assert rows_of(client.scan()) == saved["rows"]
                if part == "held":
                    finish = partial(server.call, *FLOTTA, "upgrade", "finish")  # refused until all have reported
                    wait_until(finish, "the upgrade finishes", TIMEOUT_S, accept=lambda run: run.returncode == 0)
                assert client.put("new", "row") > max(row[2] for row in saved["rows"])
        finally:
            process.kill()  # its services die with it
            process.wait()
