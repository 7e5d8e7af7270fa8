"""A MongoDB replica set of three members, as real processes. The first member is always the primary."""

from __future__ import annotations

import contextlib
import importlib
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from tenacity import Retrying, retry_if_exception_type, stop_after_delay, wait_fixed

from bench import ROOT
from bench.harness.machine import wait_for_port
from bench.harness.systems import Target, processes
from scripts.free_ports import free_base_port

INSTALLED = str(ROOT / "build" / "mongodb" / "bin" / "mongod")
MEMBERS = 3
REPLICA_SET = "bench"
READY_S_MAX = 90
SETTINGS = {
    "electionTimeoutMillis": 3_600_000,  # the processes are paused between rounds
    "chainingAllowed": False,  # both secondaries replicate from the primary, as in Raft
}


def driver() -> Any:
    """The package `pymongo`, which only `make bench-tools` installs."""
    return importlib.import_module("pymongo")


def mongod_path() -> str:
    path = shutil.which("mongod") or shutil.which(INSTALLED)
    if path is None:
        raise SystemExit("error: MongoDB is not installed; run `make bench-tools`")
    return path


class MongoDb(Target):
    name = "mongodb"

    def __init__(self, pids: dict[str, int], ports: list[int]) -> None:
        super().__init__(pids)
        self._hosts = [f"127.0.0.1:{port}" for port in ports]

    @property
    def address(self) -> str:
        return self._hosts[0]

    def initiate(self) -> None:
        members = [
            {"_id": number, "host": host, "priority": int(number == 0)} for number, host in enumerate(self._hosts)
        ]
        with self._client() as client:
            client.admin.command("replSetInitiate", {"_id": REPLICA_SET, "members": members, "settings": SETTINGS})
            _retrying()(client.admin.command, "replSetStepUp")  # instead of waiting for the election timeout
        self._wait_for_replication()

    def require_release_build(self) -> None:
        """A debug build runs extra checks, so its results would favour Flotta."""
        with self._client() as client:
            if client.admin.command("buildInfo")["debug"]:
                raise SystemExit(f"error: {mongod_path()} is a debug build; put a release build of mongod on the PATH")

    def resume(self) -> None:
        super().resume()
        self._wait_for_replication()

    def _wait_for_replication(self) -> None:
        """Returns once a write has reached all members."""
        with self._client(w=MEMBERS, wTimeoutMS=READY_S_MAX * 1000) as client:
            _retrying()(client.bench.probes.update_one, {"_id": 0}, {"$inc": {"writes": 1}}, upsert=True)

    def _client(self, **options: int) -> Any:
        return driver().MongoClient(self.address, directConnection=True, **options)


def _retrying() -> Retrying:
    refused = retry_if_exception_type(driver().errors.PyMongoError)
    return Retrying(retry=refused, stop=stop_after_delay(READY_S_MAX), wait=wait_fixed(0.2), reraise=True)


@contextlib.contextmanager
def mongodb(folder: Path) -> Iterator[MongoDb]:
    base = free_base_port()
    ports = [base + number for number in range(MEMBERS)]
    commands = {}
    for number, port in enumerate(ports, 1):
        data = folder / f"mongodb-{number}"
        data.mkdir(parents=True)
        commands[f"member-{number}"] = [
            *(mongod_path(), f"--dbpath={data}", f"--replSet={REPLICA_SET}", "--quiet"),
            *("--bind_ip=127.0.0.1", f"--port={port}", "--nounixsocket"),
            "--wiredTigerCacheSizeGB=1",  # by default, each member would take half of the memory
            "--setParameter=shutdownTimeoutMillisForSignaledShutdown=0",
        ]
    with processes(folder, commands) as pids:
        for port in ports:
            wait_for_port(port, READY_S_MAX)
        target = MongoDb(pids, ports)
        target.initiate()
        yield target
