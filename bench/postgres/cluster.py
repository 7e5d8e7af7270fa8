"""A PostgreSQL primary with standbys, as real processes. A commit waits until one standby has it on disk."""

from __future__ import annotations

import contextlib
import os
import pwd
import secrets
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlencode

from bench.harness.certificates import Certificates
from bench.harness.machine import family, family_cpu_s, is_listening
from bench.harness.systems import Target
from scripts.free_ports import free_base_port

USER = "postgres"
START_S_MAX = 60
SETTINGS = {
    "listen_addresses": "'127.0.0.1'",
    "unix_socket_directories": "''",
    "max_connections": "200",
    "shared_buffers": "512MB",
    "max_wal_size": "8GB",  # no checkpoint during a run
    "checkpoint_timeout": "1h",
    "jit": "off",
    "wal_sender_timeout": "0",  # the processes are paused between rounds
    "wal_receiver_timeout": "0",
}
SYNCHRONOUS = {"synchronous_standby_names": "'ANY 1 (*)'"}


class Postgres(Target):
    """`pids` has the postmasters. Each forks a process for every connection and background task."""

    name = "postgres"

    def __init__(self, pids: dict[str, int], port: int, url: str) -> None:
        super().__init__(pids)
        self.port = port
        self.url = url

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    def cpu_s(self) -> dict[str, float]:
        return {name: family_cpu_s(pid) for name, pid in self.pids.items()}

    def pause(self) -> None:
        super().pause()  # first, so that no further process is forked
        self._signal_all(signal.SIGSTOP)

    def resume(self) -> None:
        self._signal_all(signal.SIGCONT)
        super().resume()

    def _signal_all(self, number: int) -> None:
        for postmaster in self.pids.values():
            _signal_family(postmaster, number)


@contextlib.contextmanager
def postgres(folder: Path, *, standbys: int = 2, certificates: Certificates | None = None) -> Iterator[Postgres]:
    """`folder` gets the logs. The data is in a temporary directory, which the server's user can reach. With
    `certificates`, clients and standbys need TLS and a password."""
    folder.mkdir(parents=True, exist_ok=True)
    port = free_base_port()
    with contextlib.ExitStack() as stack:
        data = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="flotta-postgres-")))
        _give_to_server(data)
        primary = data / "primary"
        settings = SETTINGS | SYNCHRONOUS if standbys else SETTINGS
        if certificates is None:
            _create(primary, settings, "--auth=trust")
            url = f"postgresql://{USER}@127.0.0.1:{port}/postgres"
        else:
            url = _create_secured(primary, settings, port, certificates)
        pids = {"primary": stack.enter_context(_server(primary, port, folder))}
        _wait_for_answer(url, "SELECT 1", "1")
        for number in range(1, standbys + 1):
            standby = data / f"standby-{number}"
            _run(
                "pg_basebackup", f"--dbname={url}", f"--pgdata={standby}", "--write-recovery-conf", "--checkpoint=fast"
            )
            pids[standby.name] = stack.enter_context(_server(standby, port + number, folder))
        in_quorum = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum' AND state = 'streaming'"
        _wait_for_answer(url, in_quorum, str(standbys))
        yield Postgres(pids, port, url)


def _create(data: Path, settings: Mapping[str, str], *options: str) -> None:
    _run("initdb", f"--pgdata={data}", f"--username={USER}", "--locale=C", "--encoding=UTF8", *options)
    with (data / "postgresql.conf").open("a") as file:
        file.writelines(f"{name} = {value}\n" for name, value in settings.items())


def _create_secured(data: Path, settings: Mapping[str, str], port: int, certificates: Certificates) -> str:
    """Returns the URL, with which a client verifies the server's certificate."""
    copies = Certificates(*(Path(shutil.copy(path, data.parent)) for path in certificates))
    password = secrets.token_hex(16)
    password_file = data.parent / "password"
    password_file.write_text(password)
    for path in (*copies, password_file):
        _give_to_server(path)
    tls = {"ssl": "on", "ssl_cert_file": f"'{copies.cert}'", "ssl_key_file": f"'{copies.key}'"}
    _create(data, {**settings, **tls}, "--auth=scram-sha-256", f"--pwfile={password_file}")
    rules = (f"hostssl {database} all 127.0.0.1/32 scram-sha-256\n" for database in ("all", "replication"))
    (data / "pg_hba.conf").write_text("".join(rules))
    options = urlencode({"sslmode": "verify-full", "sslrootcert": copies.ca}, quote_via=quote)
    return f"postgresql://{USER}:{password}@127.0.0.1:{port}/postgres?{options}"


def _give_to_server(path: Path) -> None:
    if os.geteuid() == 0:
        shutil.chown(path, USER)


@contextlib.contextmanager
def _server(data: Path, port: int, logs: Path) -> Iterator[int]:
    command = [program_path("postgres"), "-D", str(data), "-p", str(port)]
    log_path = logs / f"{data.name}.log"
    with log_path.open("wb") as log:
        server = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, **_as_server())
    try:
        _wait_for_start(server, port, log_path)
        yield server.pid
    finally:
        if server.poll() is None:
            _signal_family(server.pid, signal.SIGCONT)
            server.send_signal(signal.SIGQUIT)  # an immediate shutdown, which also ends its children
            server.wait(START_S_MAX)


def _wait_for_start(server: subprocess.Popen[bytes], port: int, log: Path) -> None:
    deadline = time.monotonic() + START_S_MAX
    while not is_listening(port):
        if server.poll() is not None:
            raise SystemExit(f"error: PostgreSQL exited with {server.returncode}: {log.read_text()[-2000:]}")
        if time.monotonic() > deadline:
            raise SystemExit(f"error: PostgreSQL does not listen after {START_S_MAX} s: {log.read_text()[-2000:]}")
        time.sleep(0.05)


def _wait_for_answer(url: str, query: str, wanted: str) -> None:
    command = [
        program_path("psql"),
        f"--dbname={url}",
        "--no-psqlrc",
        "--tuples-only",
        "--no-align",
        "--command",
        query,
    ]
    deadline = time.monotonic() + START_S_MAX
    while True:
        done = subprocess.run(command, capture_output=True, text=True, timeout=START_S_MAX, check=False)
        if done.stdout.strip() == wanted:
            return
        if time.monotonic() > deadline:
            raise SystemExit(f"error: PostgreSQL is not ready after {START_S_MAX} s: {done.stdout}{done.stderr}")
        time.sleep(0.1)


def _run(name: str, *arguments: str) -> None:
    command = [program_path(name), *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=START_S_MAX, check=False, **_as_server())
    if done.returncode != 0:
        raise SystemExit(f"error: {name}: {done.stdout}{done.stderr}")


def _as_server() -> dict[str, Any]:
    """Arguments for `subprocess`. PostgreSQL refuses to run as root."""
    if os.geteuid() != 0:
        return {}
    variables = os.environ | {"HOME": pwd.getpwnam(USER).pw_dir}  # libpq looks for certificates there
    return {"user": USER, "group": USER, "extra_groups": [], "cwd": "/", "env": variables}


def program_path(name: str) -> str:
    """Debian keeps the server's programs in a directory for each major version, outside PATH."""
    installed = sorted(Path("/usr/lib/postgresql").glob("*/bin/postgres"), key=lambda path: float(path.parts[-3]))
    if installed:
        return str(installed[-1].with_name(name))
    if found := shutil.which(name):
        return found
    raise SystemExit("error: PostgreSQL is not installed; run `make bench-tools`")


def _signal_family(postmaster: int, number: int) -> None:
    for pid in family(postmaster):
        with contextlib.suppress(ProcessLookupError):  # its connection has ended
            os.kill(pid, number)
