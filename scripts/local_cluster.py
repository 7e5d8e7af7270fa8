"""Runs a local cluster: real processes in the background, with a pid file each and without a supervisor.

A killed process stays dead until `start`, which starts only missing processes. Data and pid files are under `data/`,
logs under `logs/`. A pid file contains the pid and the start time of the process, so a pid that another program has now
is never signalled. Only `start` imports Flotta, because other commands may run before anything is installed.

    python scripts/local_cluster.py start|stop|status|bootstrap|smoke|console|wipe|logs
    python scripts/local_cluster.py start gateway node-2      only these; `stop` accepts names, too
"""

from __future__ import annotations

import argparse
import fcntl
import json
import os
import secrets
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import BinaryIO

ROOT = Path(__file__).resolve().parent.parent
ENDPOINTS = "endpoints.json"
NODE_MEMORY = "80MiB"
STARTUP_TIMEOUT_S = 60
STOP_TIMEOUT_S = 30
REMOVED = "was removed from this cluster"  # the error of a node after `flotta drain NODE --remove`
WELCOMED = (b"started", b"welcomed by the coordinators")  # log texts of a node that the cluster accepts
WELCOME_TIMEOUT_S = 5  # the member also works without them


class ClusterError(Exception):
    """An error that the operator can fix; printed as one sentence."""


@dataclass(frozen=True)
class Layout:
    """Number of processes, ports and folders, from environment variables."""

    coordinators: int
    nodes: int
    zones: tuple[str, ...]  # assigned to the nodes in turn
    gateways: int
    start_gateways: bool  # False: only by name, as with KvDB's START_GATEWAY=false
    admin: bool
    shards: int
    replication_factor: int
    coordinator_port: int
    node_port: int
    gateway_port: int
    regatta_port: int  # 0: clients of Armada and Regatta are not served
    admin_port: int
    host: str
    data: Path
    logs: Path

    @classmethod
    def from_environment(cls) -> Layout:
        nodes = _number("N_NODES", 3, 1, 64)
        return cls(
            coordinators=_number("N_COORDINATORS", 3, 1, 5),
            nodes=nodes,
            zones=tuple(os.environ.get("ZONES", "local").split(",")),
            gateways=_number("N_GATEWAYS", 1, 0, 16),
            start_gateways=os.environ.get("START_GATEWAY", "true").lower() != "false",
            admin=os.environ.get("START_ADMIN", "true").lower() != "false",
            shards=_number("NUM_SHARDS", 8, 1, 4096),
            replication_factor=_number("RF", min(3, nodes), 1, 64),
            coordinator_port=_number("COORDINATOR_BASE_PORT", 9001, 1, 65535),
            node_port=_number("NODE_BASE_PORT", 8001, 1, 65535),
            gateway_port=_number("GATEWAY_PORT", 7000, 1, 65535),
            regatta_port=_number("REGATTA_PORT", 8443, 0, 65535),
            admin_port=_number("ADMIN_PORT", 8089, 1, 65535),
            host=os.environ.get("CLUSTER_HOST", "127.0.0.1"),
            data=Path(os.environ.get("DATA_DIR", ROOT / "data")).expanduser().resolve(),
            logs=Path(os.environ.get("LOG_DIR", ROOT / "logs")).expanduser().resolve(),
        )

    def coordinator_address(self, number: int) -> str:
        return f"{self.host}:{self.coordinator_port + number - 1}"

    def node_address(self, number: int) -> str:
        return f"{self.host}:{self.node_port + number - 1}"

    def gateway_address(self, number: int) -> str:
        return f"{self.host}:{self.gateway_port + number - 1}"

    @property
    def coordinator_list(self) -> str:
        return ",".join(self.coordinator_address(n) for n in range(1, self.coordinators + 1))

    @property
    def admin_url(self) -> str:
        scheme = "https" if os.environ.get("FLOTTA_TLS_CERT_FILE") else "http"
        return f"{scheme}://{self.host}:{self.admin_port}"


def _number(name: str, default: int, low: int, high: int) -> int:
    text = os.environ.get(name, str(default))
    if not text.isdecimal() or not low <= int(text) <= high:
        raise ClusterError(f"{name}={text!r} must be a whole number from {low} to {high}")
    return int(text)


@dataclass(frozen=True)
class Member:
    """One process of the cluster."""

    name: str
    module: str
    port: int
    arguments: tuple[str, ...] = field(default=())


def members(layout: Layout) -> list[Member]:
    peers = ",".join(f"coordinator-{n}={layout.coordinator_address(n)}" for n in range(1, layout.coordinators + 1))
    found = []
    arguments: tuple[str, ...]
    for n in range(1, layout.coordinators + 1):
        arguments = (
            "--node-id",
            f"coordinator-{n}",
            "--listen",
            layout.coordinator_address(n),
            "--peers",
            peers,
            "--data-dir",
            str(layout.data / f"coordinator-{n}"),
        )
        found.append(Member(f"coordinator-{n}", "flotta_coordinator", layout.coordinator_port + n - 1, arguments))
    for n in range(1, layout.nodes + 1):
        address = layout.node_address(n)
        arguments = (
            *("--node-id", f"node-{n}", "--listen", address, "--advertise", address),
            *("--zone", layout.zones[(n - 1) % len(layout.zones)]),
            *("--coordinators", layout.coordinator_list, "--data-dir", str(layout.data / f"node-{n}")),
        )
        found.append(Member(f"node-{n}", "flotta_storage", layout.node_port + n - 1, arguments))
    for n in range(1, layout.gateways + 1):
        name = "gateway" if n == 1 else f"gateway-{n}"
        arguments = ("--listen", layout.gateway_address(n), "--coordinators", layout.coordinator_list)
        found.append(Member(name, "flotta_gateway", layout.gateway_port + n - 1, arguments))
    if layout.admin:
        arguments = ("--listen", f"{layout.host}:{layout.admin_port}", "--coordinators", layout.coordinator_list)
        if not os.environ.get("FLOTTA_ADMIN_BACKUP_DIR"):
            arguments = (*arguments, "--backup-dir", str(layout.data / "backups"))
        found.append(Member("admin", "flotta_admin", layout.admin_port, arguments))
    return found


def expected(layout: Layout) -> list[Member]:
    """The members that `start` starts without names, and gateways that were started by name."""

    def wanted(member: Member) -> bool:
        by_name = member.module == "flotta_gateway" and not layout.start_gateways
        return not by_name or running_pid(layout, member.name) is not None

    return [member for member in members(layout) if wanted(member)]


# --- pid files -------------------------------------------------------------------------------------------------


def start_time(pid: int) -> str | None:
    """The kernel's start time of a process; None if it has ended (also as a zombie)."""
    if not Path("/proc/self").exists():
        return start_time_from_ps(pid)
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except (FileNotFoundError, ProcessLookupError):
        return None
    return None if fields[0] == "Z" else fields[19]


def start_time_from_ps(pid: int) -> str | None:
    command = ["ps", "-o", "stat=", "-o", "lstart=", "-p", str(pid)]
    environ = os.environ | {"LC_ALL": "C", "TZ": "UTC"}  # the result must not depend on the caller
    fields = subprocess.run(command, env=environ, capture_output=True, text=True, check=False).stdout.split()
    return " ".join(fields[1:]) if fields and not fields[0].startswith("Z") else None


def pid_file(layout: Layout, member: Member) -> Path:
    return layout.data / "pids" / f"{member.name}.pid"


def running_pid(layout: Layout, name: str) -> int | None:
    try:
        text = (layout.data / "pids" / f"{name}.pid").read_text()
    except FileNotFoundError:  # another command may have stopped it
        return None
    pid_text, _, born = text.strip().partition(" ")
    return int(pid_text) if start_time(int(pid_text)) == born else None


def write_durably(path: Path, text: str, mode: int = 0o644) -> None:
    """Replaces the file in one step, so that a power cut never leaves an empty one."""
    temporary = path.with_name(path.name + ".new")
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, mode)
    with os.fdopen(descriptor, "w") as file:
        file.write(text)
        file.flush()
        os.fsync(descriptor)
    temporary.replace(path)
    folder = os.open(path.parent, os.O_RDONLY)
    os.fsync(folder)
    os.close(folder)


@contextmanager
def only_writer(layout: Layout) -> Iterator[None]:
    """Locks the shared files, because several commands may start members at the same time."""
    folder = os.open(layout.data, os.O_RDONLY)
    try:
        fcntl.flock(folder, fcntl.LOCK_EX)
        yield
    finally:
        os.close(folder)


# --- secrets ---------------------------------------------------------------------------------------------------


def secret(layout: Layout, variable: str, *file_names: str) -> str:
    """The secret from the environment, else from the first existing file, else a new one. Afterwards all files contain
    it."""
    if value := os.environ.get(variable):
        return value
    layout.data.mkdir(mode=0o700, parents=True, exist_ok=True)
    paths = [layout.data / name for name in file_names]
    with only_writer(layout):
        held = {path: path.read_text().strip() if path.exists() else "" for path in paths}
        value = next(filter(None, held.values()), "") or secrets.token_hex(24)
        for path, text in held.items():
            if text != value:
                write_durably(path, value + "\n", mode=0o600)
    return value


OPEN = {"FLOTTA_ALLOW_PLAINTEXT": "true", "FLOTTA_ALLOW_ANONYMOUS": "true"}
"""The cluster is on loopback, unless CLUSTER_HOST asks to open it to the network."""


def environment(layout: Layout) -> dict[str, str]:
    token = "KVDB_INTERNAL_GRPC_TOKEN"
    # The nodes share this machine with other programs. The variable would override a config file.
    memory = {} if os.environ.get("FLOTTA_STORAGE_CONFIG") else {"FLOTTA_STORAGE_MEMORY_BYTES": NODE_MEMORY}
    return {
        **memory,
        **OPEN,
        "FLOTTA_GATEWAY_LOCKS_NEED_SESSION": "false",  # Primatomic's own calls have none
        **os.environ,
        # KvDB's own scripts look for the second file.
        token: secret(layout, token, "internal-grpc-token", ".internal-grpc-token"),
        "KVDB_ADMIN_SECURITY_API_KEY": secret(layout, "KVDB_ADMIN_SECURITY_API_KEY", "admin-api-key"),
    }


# --- commands --------------------------------------------------------------------------------------------------


def check_names(only: list[str], known: set[str]) -> None:
    if unknown := set(only) - known:
        raise ClusterError(f"no such member: {', '.join(sorted(unknown))}")


def start(layout: Layout, only: list[str]) -> None:
    """Start the members that do not run, then wait until every port answers."""
    known = members(layout)
    check_names(only, {member.name for member in known})
    wanted = [member for member in known if member.name in only] if only else expected(layout)
    layout.data.mkdir(mode=0o700, parents=True, exist_ok=True)
    (layout.data / "pids").mkdir(exist_ok=True)
    layout.logs.mkdir(parents=True, exist_ok=True)
    variables = environment(layout)
    started: dict[str, int] = {}  # by name: position in the log where the process begins
    for member in wanted:
        pid = running_pid(layout, member.name)
        if pid is not None:
            print(f"  {member.name:<15} running, pid {pid}")
            continue
        if port_open(layout.host, member.port):
            raise ClusterError(f"{member.name} needs port {member.port}, which is already in use")
        started[member.name] = spawn(
            layout, member if member.name != "gateway" else with_regatta(layout, member), variables
        )
    ended = wait_until_up(layout, wanted, started)
    write_endpoints(layout)
    print(f"started {len(started) - ended} of {len(wanted)} processes; logs are in {display(layout.logs)}/")


def write_endpoints(layout: Layout) -> None:
    """Writes the file by which the command line finds the cluster if FLOTTA_DATA names its data directory."""
    addresses = {
        "gateway": ",".join(layout.gateway_address(number + 1) for number in range(layout.gateways)),
        "coordinators": layout.coordinator_list,
        "admin": layout.admin_url,
    }
    told = {name: address for name, address in addresses.items() if address}
    with only_writer(layout):
        write_durably(layout.data / ENDPOINTS, json.dumps(told, indent=2) + "\n")


def with_regatta(layout: Layout, gateway: Member) -> Member:
    """Lets the first gateway serve clients of Armada and Regatta on their usual port, if it is free."""
    port = layout.regatta_port
    if not port or os.environ.get("FLOTTA_GATEWAY_REGATTA_LISTEN"):
        return gateway
    if port_open(layout.host, port):
        print(f"  port {port} is taken: clients of Armada and Regatta are not served; REGATTA_PORT sets another port")
        return gateway
    return replace(gateway, arguments=(*gateway.arguments, "--regatta-listen", f"{layout.host}:{port}"))


def spawn(layout: Layout, member: Member, variables: dict[str, str]) -> int:
    """Returns the position in the log where the output of this process begins."""
    from flotta_runtime.launch.processes import start_service

    with open_log(layout.logs / f"{member.name}.log") as log:
        begins = log.seek(0, os.SEEK_END)
        process = start_service(member.module, member.arguments, variables, log=log, cwd=ROOT)
    born = start_time(process.pid)
    write_durably(pid_file(layout, member), f"{process.pid} {born}\n")
    return begins


def open_log(path: Path) -> BinaryIO:
    """Opens a log for appending. Its readers are those who may read the folder."""
    is_new = not path.exists()
    log = path.open("ab")
    if is_new:
        os.fchmod(log.fileno(), path.parent.stat().st_mode & 0o664)
    return log


def port_open(host: str, port: int) -> bool:
    with socket.socket() as probe:
        probe.settimeout(0.5)
        return probe.connect_ex((host, port)) == 0


def wait_until_up(layout: Layout, wanted: list[Member], started: dict[str, int]) -> int:
    """Reports the result for each `started` member. Returns how many ended because they were removed from the cluster.

    The port of a storage node opens before its disk does, and before it knows whether it is still a member of the
    cluster.
    """
    now = time.monotonic()
    deadline, welcome_deadline = now + STARTUP_TIMEOUT_S, now + WELCOME_TIMEOUT_S
    ended = 0
    for member in wanted:
        while (pid := running_pid(layout, member.name)) is not None:
            is_late = time.monotonic() > welcome_deadline
            if port_open(layout.host, member.port) and (is_late or is_welcome(layout, member, started)):
                if member.name in started:
                    print(f"  {member.name:<15} started, pid {pid}, port {member.port}")
                break
            if time.monotonic() > deadline:
                raise ClusterError(
                    f"{member.name} is running, but has not responded on port {member.port} for {STARTUP_TIMEOUT_S} s; "
                    "rerun this command once `make cluster-status` shows it responding; its log ends:\n"
                    f"{tail(layout, member.name) or '(empty)'}"
                )
            time.sleep(0.1)
        else:
            if REMOVED not in tail(layout, member.name, 1):
                raise ClusterError(f"{member.name} ended during start; its log ends:\n{tail(layout, member.name)}")
            ended += 1
            print(f"  {member.name:<15} ended: it {REMOVED}; {what_to_do(layout, member)}")
    return ended


def is_welcome(layout: Layout, member: Member, started: dict[str, int]) -> bool:
    """Whether a member is ready. A started storage node first asks the coordinators, if there are any."""
    if member.module != "flotta_storage" or member.name not in started:
        return True
    with (layout.logs / f"{member.name}.log").open("rb") as log:
        log.seek(started[member.name])
        said = log.read()
    if all(words in said for words in WELCOMED):
        return True
    ports = range(layout.coordinator_port, layout.coordinator_port + layout.coordinators)
    return not any(port_open(layout.host, port) for port in ports)


def what_to_do(layout: Layout, node: Member) -> str:
    """Advice about a removed node, whose name and folder cannot be used again."""
    folder = display(layout.data / node.name)
    return f"delete {folder}/ if you like, and start with N_NODES={layout.nodes + 1} for another node in its place"


def tail(layout: Layout, name: str, lines: int = 12) -> str:
    path = layout.logs / f"{name}.log"
    return "\n".join(path.read_text(errors="replace").splitlines()[-lines:]) if path.exists() else "(no log)"


def stop(layout: Layout, only: list[str]) -> None:
    """Sends SIGTERM to all, and SIGKILL to those that remain after the grace time. Uses only pids from our own pid
    files."""
    known = {path.stem for path in (layout.data / "pids").glob("*.pid")}
    check_names(only, known | {member.name for member in members(layout)})
    names = sorted(name for name in known if not only or name in only)
    alive = {name: pid for name in names if (pid := running_pid(layout, name)) is not None}
    # Clients first: a gateway that still routes would only log refused connections.
    for name in sorted(alive, key=lambda n: (not n.startswith(("admin", "gateway")), not n.startswith("node"), n)):
        signal_quietly(alive[name], signal.SIGTERM)
    deadline = time.monotonic() + STOP_TIMEOUT_S
    for name, pid in alive.items():
        while running_pid(layout, name) is not None and time.monotonic() < deadline:
            time.sleep(0.05)
        if running_pid(layout, name) is not None:
            print(f"  {name} did not stop in {STOP_TIMEOUT_S} s; killed")
            signal_quietly(pid, signal.SIGKILL)
    for name in names:
        (layout.data / "pids" / f"{name}.pid").unlink(missing_ok=True)
    if not only:
        (layout.data / ENDPOINTS).unlink(missing_ok=True)
    print(f"stopped {len(alive)} processes")


def signal_quietly(pid: int, number: signal.Signals) -> None:
    try:
        os.kill(pid, number)
    except ProcessLookupError:
        print(f"  pid {pid} had already exited")


def status(layout: Layout) -> int:
    """Prints every member. Returns 0 if all run."""
    missing = 0
    for member in expected(layout):
        pid = running_pid(layout, member.name)
        answering = port_open(layout.host, member.port)
        missing += pid is None
        state = f"pid {pid}, {'responding' if answering else 'not responding yet'}" if pid else "not running"
        print(f"  {member.name:<15} :{member.port:<6} {state}")
    return 1 if missing else 0


def bootstrap(layout: Layout) -> None:
    """Registers the nodes, creates the shards, and waits until each shard has a leader. May be repeated."""
    nodes = ",".join(f"node-{n}={layout.node_address(n)}" for n in range(1, layout.nodes + 1))
    sizes = ("--shards", str(layout.shards), "--rf", str(layout.replication_factor))
    done = subprocess.run(
        [sys.executable, "-m", "flotta_admin.bootstrap", "--admin", layout.admin_url, "--nodes", nodes, *sizes],
        env=environment(layout),
        check=False,
    )
    if done.returncode != 0:
        raise ClusterError("the cluster could not be bootstrapped; see the line above")


def smoke(layout: Layout) -> None:
    """Puts and gets a value through every gateway with the command line."""
    ports = [member.port for member in expected(layout) if member.module == "flotta_gateway"]
    if not ports:
        print("no gateway was started: nothing was tested (`make run-gateway` starts one)")
        return
    for port in ports:
        address = f"{layout.host}:{port}"
        key, value = "smoke-key10", f"hello10-{secrets.token_hex(4)}"
        flotta("put", key, value, FLOTTA_GATEWAY=address)
        found = flotta("get", "--raw", key, FLOTTA_GATEWAY=address)
        if found != value:
            raise ClusterError(f"gateway {address} answered {found!r} for {key}, expected {value!r}")
        print(f"  gateway {address}: put {key}={value}, got it back")
    print("smoke test passed")


def console(layout: Layout) -> None:
    """Prints a sign-in link for the console, if there is an admin service."""
    if not layout.admin:
        return
    key = environment(layout)["KVDB_ADMIN_SECURITY_API_KEY"]
    address = flotta("console", FLOTTA_ADMIN=layout.admin_url, FLOTTA_ADMIN_API_KEY=key).strip()
    print("Web console (single-use link, valid for one minute; `flotta console` prints a new one):")
    print(f"  {address}")


def flotta(*arguments: str, **variables: str) -> str:
    done = subprocess.run(
        [sys.executable, "-m", "flotta", *arguments],
        env={**OPEN, **os.environ, **variables},
        capture_output=True, text=True, timeout=30, check=False,
    )  # fmt: skip
    if done.returncode != 0:
        raise ClusterError(f"flotta {' '.join(arguments)} failed: {done.stdout}{done.stderr}")
    return done.stdout


def wipe(layout: Layout) -> None:
    running = [path.stem for path in (layout.data / "pids").glob("*.pid") if running_pid(layout, path.stem)]
    if running:
        raise ClusterError(f"stop the cluster first: {', '.join(sorted(running))} still running")
    for folder in (layout.data, layout.logs):
        shutil.rmtree(folder, ignore_errors=True)
    print("deleted data/ and logs/")


def logs(layout: Layout) -> None:
    for path in sorted(layout.logs.glob("*.log")):
        print(f"==> {path.name} <==\n{tail(layout, path.stem, 8)}\n")


def display(path: Path) -> str:
    return str(path.relative_to(ROOT)) if path.is_relative_to(ROOT) else str(path)


def main() -> int:
    by_name: dict[str, Callable[[Layout, list[str]], None]] = {"start": start, "stop": stop}
    steps = (status, bootstrap, smoke, console, wipe, logs)
    commands: dict[str, Callable[[Layout], int | None]] = {step.__name__: step for step in steps}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("command", choices=[*by_name, *commands])
    parser.add_argument("only", nargs="*", help="with start and stop: these members only")
    given = parser.parse_args()
    if given.command in ("status", "logs"):
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # as in `make logs | head`
    try:
        layout = Layout.from_environment()
        if not layout.data.exists() and not (ROOT / ".venv").exists():
            print("nothing was built here: `make up` builds a cluster and starts it", file=sys.stderr)
            return 0 if given.command == "stop" else 1
        if given.command in by_name:
            by_name[given.command](layout, given.only)
            return 0
        if given.only:
            raise ClusterError(f"{given.command} applies to all members; omit the names")
        return commands[given.command](layout) or 0
    except ClusterError as error:
        print(f"error: {error}", file=sys.stderr)
        return 1
    except OSError as error:  # no permission, or a full or read-only disk
        where = f"{error.filename}: " if error.filename else ""
        print(f"error: {where}{error.strerror or error}", file=sys.stderr)
        return 1


if __name__ == "__main__":
    sys.exit(main())
