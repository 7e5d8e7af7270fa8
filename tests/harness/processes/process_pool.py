"""Fork servers that preload the modules of cluster members, and start members by forking.

A cluster is eight processes, and each takes a second of CPU to import what it needs: most of what a short test costs.
Members of one cluster come from several fork servers, so that strings hash differently in them, as they do on different
machines. A process gets its own ports, folders, environment, group and log as if it had been started by `python -m`.
One that needs its environment before Python starts is really started that way.

    python process_pool.py serve SOCKET [admin]    until standard input ends; `admin`: also for admin services
    python process_pool.py cluster start node-1    scripts/local_cluster.py, forking from FLOTTA_TEST_PROCESS_POOL
"""

from __future__ import annotations

import atexit
import contextlib
import functools
import gc
import importlib
import importlib.util
import json
import os
import select
import signal
import socket
import subprocess
import sys
import tempfile
import traceback
import zlib
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import IO, Any, NoReturn

from flotta_runtime.process.program import server_parts

SCRIPT = Path(__file__).resolve().parents[3] / "scripts" / "local_cluster.py"
VARIABLE = "FLOTTA_TEST_PROCESS_POOL"
COUNT = 3  # as many as a shard has replicas
PARTS = ("flotta_runtime.process.run", "flotta_coordinator.app", "flotta_storage.app", "flotta_gateway.app")
VALIDATORS = "tests.harness.cluster.shared_validators"
ADMIN_PARTS = (VALIDATORS, "flotta_admin.service")
"""Only the first fork server has them: they cost as much as all others, and a cluster has one admin service."""
IMPORTED_LATE = (
    *(f"flotta_gateway.faces.{name}" for name in ("kvdb", "flotta", "primatomic")),
    *("flotta_gateway.native_handlers", "flotta_gateway.faces.flotta.sources.service"),
    *("flotta_runtime.rpc.native_port", "flotta_runtime.rpc.native_turns", "uvicorn.lifespan.off", "encodings.idna"),
)
"""What members import only while they start."""
READ_BEFORE_PYTHON = ("LD_", "MALLOC_", "PYTHON")
REAP_EVERY_S = 1
REQUEST_BYTES = 1 << 20
SCRIPT_TIMEOUT_S = 120


# --- the fork server ---------------------------------------------------------------------------------------------


def serve(address: str, *, admin: bool) -> Callable[[], object]:
    """Fork for every request. Returns in the children, with what such a child is to run."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(address)
        listener.listen()
        _script()
        with server_parts("fork server"):
            preload((*(ADMIN_PARTS if admin else ()), *PARTS, *IMPORTED_LATE))
        print("ready", flush=True)
        while True:
            readable, _, _ = select.select([listener, sys.stdin], [], [], REAP_EVERY_S)
            with contextlib.suppress(ChildProcessError):
                while os.waitpid(-1, os.WNOHANG) != (0, 0):
                    pass
            if sys.stdin in readable:
                sys.exit()
            if listener in readable:
                connection, _ = listener.accept()
                with connection:
                    if os.fork() == 0:
                        listener.close()
                        return _set_up_child(connection)


def preload(modules: Sequence[str]) -> None:
    """Import modules for later forks. They live to the end, so no garbage collection needs to look at them."""
    gc.disable()
    for module in modules:
        importlib.import_module(module)
    if VALIDATORS in modules:
        _build_admin_routes()
    gc.freeze()
    gc.enable()


def _build_admin_routes() -> None:
    """Fills the caches of FastAPI and `shared_validators`, which is half of the start of an admin service."""
    from unittest.mock import MagicMock

    from flotta_admin.api.app import make_app

    make_app(MagicMock(), MagicMock())


@functools.cache
def _script() -> ModuleType:
    """The script for local clusters, changed so that its members come from the fork servers."""
    spec = importlib.util.spec_from_file_location(SCRIPT.stem, SCRIPT)
    assert spec is not None and spec.loader is not None
    script = sys.modules[SCRIPT.stem] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(script)
    launcher = importlib.import_module("flotta_runtime.launch.processes")
    vars(launcher)["subprocess"] = SimpleNamespace(Popen=ForkedProcess, DEVNULL=subprocess.DEVNULL)
    return script


def _become_script(connection: socket.socket) -> NoReturn:
    """Run the script, and answer with its exit code."""
    signal.alarm(SCRIPT_TIMEOUT_S)
    try:
        code = _script().main()
    except BaseException:
        traceback.print_exc()
        code = 1
    sys.stdout.flush()
    sys.stderr.flush()
    connection.sendall(b"%d" % code)
    os._exit(code)  # the interpreter's own shutdown would cost more than the script


def _set_up_child(connection: socket.socket) -> Callable[[], object]:
    """Take over what the request says, and report the pid."""
    content, handles, _, _ = socket.recv_fds(connection, REQUEST_BYTES, 1)
    request = json.loads(content)
    os.setpgid(0, 0)  # not a session: Linux would give each one as much CPU time as all of pytest together
    os.setgid(request["group"])
    os.chdir(request["folder"])
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    for standard in (1, 2):
        os.dup2(handles[0], standard)
    os.environ.clear()
    os.environ.update(request["environment"])
    module, *sys.argv[1:] = request["words"]
    sys.argv[0] = module
    Path("/proc/self/comm").write_text(module[:15])  # for `ps`
    if module == SCRIPT.stem:
        _become_script(connection)
    connection.sendall(b"%d" % os.getpid())
    connection.close()
    os.closerange(3, max(map(int, os.listdir("/proc/self/fd"))) + 1)
    run: Callable[[], object] = importlib.import_module(f"{module}.__main__").main
    return run


# --- who asks it -------------------------------------------------------------------------------------------------


class ForkedProcess:
    """As much of subprocess.Popen as the script for local clusters needs for a member."""

    def __init__(
        self, command: Sequence[str], *, env: Mapping[str, str], cwd: Path, stdout: IO[bytes], **_others: Any
    ) -> None:
        _python, _m, *words = command
        self.pid = int(_ask(words, env, cwd, os.getgid(), stdout))


def _ask(words: Sequence[str], environment: Mapping[str, str], folder: Path, group: int, output: IO[bytes]) -> bytes:
    """Ask a fork server for a child. Returns the child's answer, which is empty if it died first."""
    addresses = environment[VARIABLE].split(os.pathsep)
    request = {"words": words, "environment": dict(environment), "folder": str(folder), "group": group}
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as connection:
        number = 0 if words[0] == "flotta_admin" else zlib.crc32(" ".join(words).encode()) % len(addresses)
        connection.connect(addresses[number])
        socket.send_fds(connection, [json.dumps(request).encode()], [output.fileno()])
        return connection.recv(32)


def run_script(words: Sequence[str], environment: Mapping[str, str], group: int | None) -> tuple[bool, str]:
    """Run the script for local clusters in a forked process. Returns whether it succeeded, and its output."""
    with tempfile.TemporaryFile() as output:
        code = _ask([SCRIPT.stem, *words], environment, Path.cwd(), os.getgid() if group is None else group, output)
        output.seek(0)
        return code == b"0", output.read().decode()


def cluster(words: Sequence[str]) -> NoReturn:
    """Run the script for local clusters in this process."""
    sys.argv[1:] = words
    sys.exit(_script().main())


# --- who owns them -----------------------------------------------------------------------------------------------


class ProcessPool:
    """Those of this process, made when the first cluster needs them; they end with it. All workers of one run use those
    that `share` has made, for each costs more than a second of CPU."""

    def __init__(self) -> None:
        self._folder: tempfile.TemporaryDirectory[str] | None = None

    @staticmethod
    def supports(environment: Mapping[str, str]) -> bool:
        """Whether a process with such an environment can come from here."""
        early = [{n: v for n, v in of.items() if n.startswith(READ_BEFORE_PYTHON)} for of in (environment, os.environ)]
        return early[0] == early[1]

    def share(self) -> None:
        """Make them for all processes that this one starts."""
        os.environ.update(self.variables())

    def variables(self) -> dict[str, str]:
        """The environment that lets the script find them."""
        if VARIABLE in os.environ:
            return {VARIABLE: os.environ[VARIABLE]}
        if self._folder is None:
            self._folder = tempfile.TemporaryDirectory(prefix="flotta-pool-")
            started = [
                subprocess.Popen(
                    [sys.executable, __file__, "serve", address, *([] if number else ["admin"])],
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                )
                for number, address in enumerate(self._addresses())
            ]
            for process in started:
                atexit.register(_end, process)
                assert process.stdout is not None
                if process.stdout.readline() != b"ready\n":
                    raise RuntimeError("a fork server did not start")
        return {VARIABLE: os.pathsep.join(self._addresses())}

    def _addresses(self) -> list[str]:
        assert self._folder is not None
        return [f"{self._folder.name}/{number}.sock" for number in range(COUNT)]


def _end(process: subprocess.Popen[bytes]) -> None:
    process.send_signal(signal.SIGKILL)
    process.wait()


if __name__ == "__main__":
    what, *rest = sys.argv[1:]
    if what == "cluster":
        cluster(rest)
    sys.exit(serve(rest[0], admin="admin" in rest[1:])())  # type: ignore[arg-type]
