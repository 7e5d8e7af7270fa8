"""A client with the SDK's defaults that keeps writing through the gateways' Service, and records every write."""

from __future__ import annotations

import base64
import secrets
import threading
import time
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from flotta import Client
from flotta.errors import FlottaError
from flotta_runtime.tls.tls_files import NO_TLS, TlsFiles

from tests.campaigns.kubernetes.kubectl import Failed, get, wait_until

PAUSE_S = 0.02


@cache
def application_url() -> str:
    """The chart's. A writer's `tls` overrides what it says about TLS."""
    return base64.b64decode(get("secret", "flotta-app")["data"]["FLOTTA_URL"]).decode()


@dataclass(frozen=True)
class Write:
    """An acknowledged write. It began with the first call for its key, which may have failed."""

    key: str
    began: float
    acknowledged: float
    errors: list[str]

    @property
    def wait_s(self) -> float:
        return self.acknowledged - self.began


class Writer:
    def __init__(self) -> None:
        self.writes: list[Write] = []
        self.tls = NO_TLS
        self._prefix = secrets.token_hex(4)
        self._stopping = threading.Event()
        self._thread: threading.Thread | None = None

    def start(self) -> None:
        if self._thread is None:
            self._stopping.clear()
            self._thread = threading.Thread(target=self._write, daemon=True)
            self._thread.start()

    def stop(self) -> None:
        if self._thread is not None:
            self._stopping.set()
            self._thread.join()
            self._thread = None

    def use_tls(self, ca_file: Path) -> None:
        self.stop()
        self.tls = TlsFiles(ca_file=ca_file)
        self.start()

    def wait_for_writes(self) -> None:
        """Until there were enough further writes to reach every shard."""
        wanted = len(self.writes) + 100
        wait_until(lambda: len(self.writes) >= wanted or not self._is_running(), "writes are acknowledged")
        if not self._is_running():
            raise Failed("the writer has crashed")

    def lost(self) -> set[str]:
        """The acknowledged keys that the cluster lacks, or has with another value."""
        keys = {write.key for write in self.writes[:]}
        with Client(application_url(), tls=self.tls) as client:
            return keys - {entry.key.decode() for entry in client.scan(self._prefix) if entry.value == entry.key[::-1]}

    def _is_running(self) -> bool:
        return self._thread is not None and self._thread.is_alive()

    def _write(self) -> None:
        with Client(application_url(), tls=self.tls) as client:
            began, errors = time.time(), list[str]()
            while not self._stopping.wait(PAUSE_S):
                key = f"{self._prefix}/{len(self.writes)}"
                began = began if errors else time.time()
                try:
                    client.put(key, key[::-1])
                except FlottaError as error:
                    errors.append(str(error))
                else:
                    self.writes.append(Write(key, began, time.time(), errors))
                    errors = []
