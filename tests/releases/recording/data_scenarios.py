"""Leaves the data of the installed release in a folder, as a power failure would. Each step returns its description."""

from __future__ import annotations

import json
import multiprocessing
import operator
import os
import signal
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from flotta import Client, FlottaError

from tests.harness.waiting import wait_until
from tests.releases.recording import data_writes as writes
from tests.releases.recording.data_files import Row, rows_of
from tests.releases.recording.data_processes import FLOTTA, RELEASE, TIMEOUT_S, LocalCluster, Server

HISTORY_FILES = {"FLOTTA_STORAGE_HISTORY_DISK_BYTES": "256MiB", "FLOTTA_STORAGE_HISTORY_AGE": "3650d"}
MIRRORED = ("default", "orders")
SPAWN = multiprocessing.get_context("spawn")


class ClusterRecorder:
    """A cluster of three nodes with a backup, an archive and a mirror.

    When it is killed, it has flushed rows and a log beyond them, half a restore, half a split, and open transactions.
    """

    def __init__(self, folder: Path, base_port: int, mirror_port: int) -> None:
        self._folder = folder
        self._mirror_port = mirror_port
        self._mirror: LocalCluster | None = None
        settings = HISTORY_FILES.copy() if RELEASE >= (0, 4) else {}
        if RELEASE >= (0, 3):
            settings["FLOTTA_ADMIN_ARCHIVE"] = "archive"
        self._cluster = LocalCluster(folder / "cluster", base_port, 3, settings)
        self._saved: dict[str, Any] = {"base_port": base_port}

    def record(self) -> dict[str, Any]:
        self._write_and_flush()
        self._cluster.flotta("backup", "backup", "--wait")
        self._saved["backup"] = self._read_tables()
        if RELEASE >= (0, 2):  # without the table that has tags, it has another format
            self._cluster.flotta("backup", "orders", "--table", "orders", "--wait")
        if RELEASE >= (0, 3):
            self._start_mirror()
            self._wait_for_archive()  # so that the next writes are archived as changes
        self._write_more()
        if RELEASE >= (0, 3):
            self._saved["archived_until"] = self._wait_for_archive()
        self._saved["tables"] = self._read_tables()
        if RELEASE >= (0, 2):
            self._interrupt_restore()
        self._kill_amid_work()
        return self._saved

    def _connect(self) -> Client:
        token = {"token": self._saved["token"]} if "token" in self._saved else {}
        return Client(self._cluster.gateway, timeout_ms=TIMEOUT_S * 1000, **token)

    def _write_and_flush(self) -> None:
        self._cluster.script("start")
        self._cluster.script("bootstrap")
        with self._connect() as client:
            writes.write_rows(client, 1)
            if RELEASE >= (0, 2):
                writes.create_tables(client)
                self._saved["token"] = self._cluster.flotta("credential", "create", "app")
                self._cluster.flotta("credential", "grant", "app", "write", "--all-tables")
                self._cluster.flotta("credential", "revoke", "anonymous", "--table", "secrets")
        self._cluster.flotta("reshard", "2", "--wait")
        self._cluster.script("stop")
        self._cluster.script("start")
        with self._connect() as client:
            writes.write_rows(client, 2)

    def _write_more(self) -> None:
        with self._connect() as client:
            writes.write_rows(client, 3)
            if RELEASE >= (0, 2):
                writes.write_orders(client.table("orders"), 2)
            if RELEASE >= (0, 3):
                self._saved |= writes.save_watch(client.table("secrets"))
            self._saved |= writes.save_positions(client)
        if RELEASE >= (0, 6):
            with Client(self._cluster.gateway, timeout_ms=TIMEOUT_S * 1000) as client:
                self._saved |= writes.enqueue_jobs(client)

    def _read_tables(self) -> dict[str, list[Row]]:
        with self._connect() as client:
            tables = {"default": client}
            if RELEASE >= (0, 2):
                tables |= {name: client.table(name) for name in ("orders", "secrets")}
            return {name: rows_of(table.scan()) for name, table in tables.items()}

    def _start_mirror(self) -> None:
        token_file = self._folder / "mirror" / "token"
        token_file.parent.mkdir()
        token_file.write_text(self._saved["token"])
        self._mirror = LocalCluster(
            token_file.parent, self._mirror_port, 1, mirror_settings(self._cluster.gateway, token_file)
        )
        self._mirror.script("start")
        self._saved["mirror_port"] = self._mirror_port

    def _wait_for_mirror(self, mirror: LocalCluster) -> None:
        def has_rows() -> bool:
            try:
                return all(rows_of(client.table(name).scan()) == self._saved["tables"][name] for name in MIRRORED)
            except FlottaError as error:
                print(f"the mirror is not ready: {error}")
                return False

        with Client(mirror.gateway) as client:
            wait_until(has_rows, "the mirror has all rows", TIMEOUT_S, max_pause_s=2)

    def _wait_for_archive(self) -> str:
        """Returns the present time, once this release can restore the tables to it."""

        def restore() -> str:
            now = datetime.now(UTC).isoformat(timespec="milliseconds")
            time.sleep(5)  # the archive is written every two seconds
            words = ("restore", "archive", "--until", now, "--table", "orders", "--as", "probe", "--wait")
            result = self._cluster.call(*FLOTTA, *words)
            print(result.stderr, end="")
            return "" if result.returncode else now

        until = wait_until(restore, "the archive has all changes", TIMEOUT_S)
        self._cluster.flotta("table", "drop", "probe", "--yes")
        return until

    def _interrupt_restore(self) -> None:
        """The nodes are paused, so no row can be loaded before the admin service is killed."""
        cluster = self._cluster
        cluster.signal(signal.SIGSTOP, *cluster.nodes)
        restore = cluster.admin("restores", {"directory": "orders", "names": {"orders": "unfinished"}})
        wait_until(lambda: "unfinished" in json.dumps(cluster.admin("tables")), "the table is created")
        cluster.signal(signal.SIGKILL, "admin")
        cluster.signal(signal.SIGCONT, *cluster.nodes)
        time.sleep(1)  # until its port is free
        cluster.script("start")
        cluster.flotta("ops", str(restore["operation"]["id"]), "--cancel")  # or the split would wait for it
        self._saved["unfinished"] = "orders"

    def _kill_amid_work(self) -> None:
        cluster = self._cluster
        if self._mirror:
            self._wait_for_mirror(self._mirror)
        acknowledged = SPAWN.Array("q", writes.TRANSFERS, lock=False)
        application = SPAWN.Process(target=writes.work_until_killed, args=(cluster.gateway, acknowledged), daemon=True)
        if RELEASE >= (0, 2):
            application.start()
            wait_until(lambda: all(acknowledged), "each transfer has committed", TIMEOUT_S)
        self._interrupt_split()
        if RELEASE >= (0, 2):
            before = list(acknowledged)
            wait_until(lambda: all(map(operator.gt, acknowledged, before)), "each transfer has resumed")
        cluster.signal(signal.SIGKILL, *cluster.nodes, "gateway", "admin", *cluster.coordinators)
        if self._mirror:
            self._mirror.signal(signal.SIGKILL, *self._mirror.nodes, "gateway", "admin", *self._mirror.coordinators)
        if RELEASE >= (0, 2):
            application.kill()
            application.join()
            self._saved["transfers"] = list(acknowledged)

    def _interrupt_split(self) -> None:
        """The coordinators are paused once the split has begun. The nodes do their part, but cannot report it."""
        cluster = self._cluster

        def begin() -> int | None:
            cluster.signal(signal.SIGSTOP, *cluster.nodes)
            try:
                return cluster.admin("tables/default/shards", {"num_shards": 4})["operation"]["id"]
            except RuntimeError as error:  # refused while the planner moves a shard or its leadership
                print(error)
                cluster.signal(signal.SIGCONT, *cluster.nodes)
                return None

        self._saved["split"] = wait_until(begin, "the split begins", max_pause_s=5)
        time.sleep(1)
        cluster.signal(signal.SIGSTOP, *cluster.coordinators)
        cluster.signal(signal.SIGCONT, *cluster.nodes)
        time.sleep(3)


def mirror_settings(source: str, token_file: Path) -> dict[str, str]:
    return {"FLOTTA_GATEWAY_MIRROR_SOURCE": source, "FLOTTA_GATEWAY_MIRROR_TOKEN_FILE": str(token_file)}


def record_embedded(folder: Path, base_port: int) -> dict[str, Any]:
    rows = folder.with_suffix(".json")
    program = SPAWN.Process(target=writes.write_embedded_and_die, args=(folder, base_port, rows), daemon=True)
    program.start()
    program.join(TIMEOUT_S)
    saved = {"base_port": base_port, "tables": json.loads(rows.read_text())}
    rows.unlink()
    return saved


def record_server(folder: Path, port: int) -> dict[str, Any]:
    server = Server(folder, port)
    process = server.start("--init", "--host", "127.0.0.1", "--port", str(port), "--shards", "1")
    with server.connect(process) as client:
        writes.write_rows(client, 1)
    process.terminate()
    process.wait(TIMEOUT_S)
    return _write_and_kill(server, 2)


def record_held_server(folder: Path, port: int) -> dict[str, Any]:
    """`folder` has the server of the previous release."""
    return _write_and_kill(Server(folder, port), 3, "--hold-upgrade")


def _write_and_kill(server: Server, generation: int, *flags: str) -> dict[str, Any]:
    process = server.start(*flags)
    with server.connect(process) as client:
        writes.write_rows(client, generation)
        rows = rows_of(client.scan())
    os.killpg(process.pid, signal.SIGKILL)
    process.wait()
    return {"base_port": server.port, "rows": rows}
