"""A scratch cluster: `flotta dev` in its own process and temporary directory, on free loopback ports.

Other users of the machine can reach these ports, so clients have no table access: only the admin service copies rows.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

from flotta_cluster.permissions import ANONYMOUS
from flotta_runtime.process.termination import ended_by_signals
from flotta_runtime.tls.tls_files import NO_TLS

from flotta import Client
from flotta.command_line.admin_api import AdminApi
from flotta.command_line.endpoints import ADMIN_KEY_FILE
from flotta.errors import PermissionDeniedError, UnavailableError
from flotta.local_cluster import look

POLL_S = 0.05
CALL_MS = 30_000
ERROR_CHARS = 500
RESERVE_BYTES = 512 << 20  # the default of `disk_reserve_bytes`, with which the storage node runs


class ScratchError(Exception):
    """The cluster does not work, or is too slow, so nothing is known about what was tried."""


class ScratchCluster:
    """A temporary cluster in a child process, for testing a restore.

    `backups`: the folder from which it restores, and to which it saves. `until_s`: the monotonic time at which it
    gives up, except during a request.
    """

    def __init__(self, folder: Path, until_s: float) -> None:
        self._data = folder / "data"
        self._until_s = until_s
        self._said = folder / "said"
        self._process: subprocess.Popen[bytes] | None = None
        self._api: AdminApi | None = None
        self.backups = self._data / "backups"
        self.backups.mkdir(parents=True)

    def start(self) -> None:
        """Return once it serves, and is closed to clients."""
        ports = [part for name in ("gateway", "admin", "regatta") for part in (f"--{name}-port", "0")]
        command = [sys.executable, "-P", "-m", "flotta", "dev", "--data", str(self._data), "--shards", "1", *ports]
        # Settings of this machine's services are none of this cluster.
        environ = {name: value for name, value in os.environ.items() if not name.startswith(("FLOTTA_", "KVDB_"))}
        with self._said.open("wb") as said:
            self._process = subprocess.Popen(
                command, env=environ, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=said
            )
        while (cluster := look(self._data)).missing or "admin" not in cluster.addresses:
            self._pause("did not start")
        key = (self._data / ADMIN_KEY_FILE).read_text(encoding="ascii").strip()
        self._api = AdminApi(cluster.addresses["admin"], key, CALL_MS, NO_TLS)
        self._api.post("admin", "credentials", ANONYMOUS, "grants", body={"scope": "tables", "right": "none"})
        with Client(cluster.addresses["gateway"], timeout_ms=CALL_MS, tls=NO_TLS, token="") as client:
            while not _is_refused(client):  # gateways hear of it within a second
                self._pause("did not close its gateway")

    def run_operation(self, path: str, **body: Any) -> Any:
        """Start an admin operation, and return it once it has finished. ScratchError if it may have failed
        because the disk of this cluster is nearly full."""
        assert self._api is not None, "it was not started"
        operation = self._api.post("admin", path, body=body)["operation"]
        while operation["status"] == "RUNNING":
            self._pause("did not finish")
            try:
                operation = self._api.get("admin", "ops", str(operation["id"]))
            except UnavailableError:
                continue
        if operation["status"] != "DONE":
            self._check_room()
        return operation

    def end(self) -> None:
        """Stop the cluster. Its data is disposable."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def _check_room(self) -> None:
        from flotta_runtime.process.disk_space import free_space_text
        from flotta_runtime.process.disk_watch import disk_space_of

        room = disk_space_of(self._data, RESERVE_BYTES)
        if replace(room, was_reserve=True).is_reserve:  # some of it may be free again
            text = f"the disk of {tempfile.gettempdir()} is nearly full ({free_space_text(room)})"
            raise ScratchError(f"{text}; free some space, or point TMPDIR at another directory")

    def _pause(self, what: str) -> None:
        assert self._process is not None
        if self._process.poll() is not None:
            said = self._said.read_text(errors="replace").strip()[-ERROR_CHARS:]
            raise ScratchError(f"the temporary cluster exited: {said or self._process.returncode}")
        if time.monotonic() > self._until_s:
            raise ScratchError(f"the temporary cluster {what} in time")
        time.sleep(POLL_S)


def _is_refused(client: Client) -> bool:
    try:
        client.get("key")
    except PermissionDeniedError:
        return True
    return False


@contextmanager
def scratch_cluster(timeout_ms: int) -> Iterator[ScratchCluster]:
    """Not started yet. Its process and its folder are gone afterwards, also after SIGTERM, or when the terminal is
    closed, but not if another signal kills this process."""
    folder = Path(tempfile.mkdtemp(prefix="flotta-check-"))
    with ended_by_signals():
        try:
            cluster = ScratchCluster(folder, time.monotonic() + timeout_ms / 1000)
            try:
                yield cluster
            finally:
                cluster.end()
        finally:
            shutil.rmtree(folder, ignore_errors=True)
