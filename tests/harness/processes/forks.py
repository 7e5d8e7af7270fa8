"""Flotta's programs, forked from a server that has imported their modules. The imports take one to two seconds of CPU,
which is far more than most commands need.

    code, output, errors = forks.run(forks.COMMANDS, forks.FLOTTA, ["get", "key"], environment)
    subprocess.run("flotta get key | wc", shell=True, env={"PATH": forks.path()})

A program gets its arguments, environment, directory and standard streams as if a shell had started it. The tests of
installation, the README and containers start the real executables.

There is one server for each set of modules. The first test that needs it starts it, all workers of the run share it,
and it exits after the run.

    python forks.py OWNER_PID MODULE…    the server; its standard input is the listening socket
"""

from __future__ import annotations

import atexit
import contextlib
import errno
import functools
import importlib
import marshal
import os
import select
import shlex
import shutil
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import zlib
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple, NoReturn

from flotta.command_line.app import VERBS
from flotta_runtime.process.program import RESOLVER, RESOLVER_VARIABLE

from tests.harness.processes import fork_client, process_pool

ENDS_WITHIN_S = 120
OWNER_CHECK_S = 0.5
REQUEST_BYTES = 1 << 20
FLOTTA = "flotta.cli:main"
EXECUTABLES = {
    "flotta": FLOTTA,
    **{f"flotta-{name}": f"flotta_{name}.__main__:main" for name in ("coordinator", "storage", "gateway", "admin")},
}
COMMANDS = (
    *("encodings.idna", "importlib.metadata", "pydantic.main", "pydantic.type_adapter", "pydantic.types", "zoneinfo"),
    *("flotta.cli", "flotta.command_line.commands.rows.key_commands", "flotta._async.client", "flotta._sync.client"),
    *sorted({f"flotta.command_line.commands.{place.partition('.')[0]}" for place in VERBS.values()}),
)
SERVICES = (
    *process_pool.ADMIN_PARTS,
    *process_pool.PARTS,
    *process_pool.IMPORTED_LATE,
    "flotta_dev.app",
    *COMMANDS,
)


class Ended(NamedTuple):
    code: int
    output: str
    errors: str


# --- for tests ---------------------------------------------------------------------------------------------------


def run(
    imported: tuple[str, ...],
    program: str,
    words: Sequence[str],
    environment: Mapping[str, str],
    folder: Path | str = ".",
) -> Ended:
    """Run `module:function` to its end. `imported`: SERVICES or COMMANDS."""
    with open(os.devnull) as nothing, tempfile.TemporaryFile() as output, tempfile.TemporaryFile() as errors:
        streams = [stream.fileno() for stream in (nothing, output, errors)]
        place = str(Path(folder).absolute())
        with fork_client.start(_server(imported), program, list(words), dict(environment), place, streams) as child:
            child.settimeout(ENDS_WITHIN_S)
            code = fork_client.exit_code(child)
        output.seek(0)
        errors.seek(0)
        return Ended(code, output.read().decode(), errors.read().decode())


def command(imported: tuple[str, ...], program: str) -> list[str]:
    """A command for `subprocess` that runs `module:function`; append its arguments."""
    return [sys.executable, "-IS", fork_client.__file__, _server(imported), program]


def kill(process: subprocess.Popen[bytes]) -> int:
    """`kill -9` for a forked program; returns once it has exited. `process.kill()` would not wait for that."""
    process.send_signal(fork_client.KILL)
    return process.wait()


def path(imported: tuple[str, ...] = COMMANDS) -> str:
    """A value for PATH with which Flotta's executables are forked, and `python3` is this Python."""
    return os.pathsep.join([executables(imported), str(Path(sys.executable).parent), os.environ["PATH"]])


@functools.cache
def executables(imported: tuple[str, ...]) -> str:
    """A directory with Flotta's executables, which are forked."""
    folder = tempfile.mkdtemp(prefix="flotta-forks-")
    atexit.register(shutil.rmtree, folder)
    for name, program in EXECUTABLES.items():
        Path(folder, name).write_text(f'#!/bin/sh\nexec {shlex.join(command(imported, program))} "$@"\n')
        Path(folder, name).chmod(0o755)
    return folder


@functools.cache
def _server(imported: tuple[str, ...]) -> str:
    """The name of its abstract socket. The worker that binds it starts the server; requests wait in the backlog."""
    owner = os.getppid() if "PYTEST_XDIST_WORKER" in os.environ else os.getpid()
    name = f"flotta-forks-{owner}-{zlib.crc32(' '.join(imported).encode())}"
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        try:
            listener.bind(f"\0{name}")
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
            return name
        listener.listen()
        os.posix_spawn(
            sys.executable,
            [sys.executable, __file__, str(owner), *imported],
            {**os.environ, RESOLVER_VARIABLE: RESOLVER},
            file_actions=[(os.POSIX_SPAWN_DUP2, listener.fileno(), 0)],
        )
    return name


# --- the server --------------------------------------------------------------------------------------------------


def serve(owner: int, modules: Sequence[str]) -> Callable[[], object]:
    """Fork for every connection, while the owner runs. Returns in the programs' processes, with their main function."""
    os.setpgid(0, 0)  # Ctrl-C is for the tests
    process_pool.preload(modules)
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    listener = socket.socket(fileno=os.dup(0))
    with open(os.devnull, "r+b") as nothing:
        for stream in (0, 1, 2):  # a reader of the tests' output must not wait for this process
            os.dup2(nothing.fileno(), stream)
    while Path(f"/proc/{owner}").exists():
        if select.select([listener], [], [], OWNER_CHECK_S)[0]:
            connection, _ = listener.accept()
            with connection:
                if _user_of(connection) == os.geteuid() and os.fork() == 0:
                    listener.close()
                    return _start(connection)
    os._exit(0)


def _user_of(connection: socket.socket) -> int:
    """An abstract socket has no file permissions."""
    _pid, user, _group = struct.unpack("iII", connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
    return int(user)


def _start(connection: socket.socket) -> Callable[[], object]:
    """Fork again: the parent supervises, and the child becomes the requested program."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    request, streams, _, _ = socket.recv_fds(connection, REQUEST_BYTES, 3)
    program, words, environment, folder = marshal.loads(request)
    if pid := os.fork():
        for stream in streams:
            os.close(stream)
        _supervise(pid, connection)
    connection.close()
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    sys.stdin = os.fdopen(0, closefd=False)
    sys.stdout = os.fdopen(1, "w", buffering=1, closefd=False)
    sys.stderr = os.fdopen(2, "w", buffering=1, errors="backslashreplace", closefd=False)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(environment)
    sys.path[:0] = filter(None, environment.get("PYTHONPATH", "").split(os.pathsep))
    module, _, function = program.partition(":")
    sys.argv = [module.partition(".")[0], *words]
    main: Callable[[], object] = getattr(importlib.import_module(module), function)
    return main


def _supervise(pid: int, connection: socket.socket) -> NoReturn:
    """Forward signals, kill the program if its client goes, and report the exit code."""

    def forward() -> None:
        with contextlib.suppress(ProcessLookupError):  # it has just exited
            while number := connection.recv(1):
                os.kill(pid, number[0])
            os.kill(pid, signal.SIGKILL)

    threading.Thread(target=forward, daemon=True).start()
    _, status = os.waitpid(pid, 0)
    with contextlib.suppress(ConnectionError):
        connection.send(b"%d" % os.waitstatus_to_exitcode(status))
    os._exit(0)


if __name__ == "__main__":
    sys.exit(serve(int(sys.argv[1]), sys.argv[2:])())  # type: ignore[arg-type]
