"""The Linux and portable branches of the system calls."""

import errno
import fcntl
import os
import re
import shutil
import socket
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
from flotta_runtime import system
from flotta_runtime.launch import ports

from scripts import local_cluster

ROOT = Path(__file__).resolve().parents[3]
F_FULLFSYNC = 51


@pytest.mark.parametrize(
    ("failure", "expected"),
    [(0, [F_FULLFSYNC]), (errno.ENOTSUP, [F_FULLFSYNC, "fsync"]), (errno.EIO, [F_FULLFSYNC, errno.EIO])],
)
def test_full_sync_falls_back_only_where_unsupported(monkeypatch, tmp_path, failure, expected):
    calls = []

    def control(descriptor, command):
        calls.append(command)
        if failure:
            raise OSError(failure, "injected")

    monkeypatch.setattr(system, "IS_LINUX", False)
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", F_FULLFSYNC, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", control)
    monkeypatch.setattr(os, "fsync", lambda descriptor: calls.append("fsync"))
    try:
        system.flush_drive_cache(tmp_path)
    except OSError as error:
        calls.append(error.errno)
    assert calls == expected


@pytest.mark.parametrize("is_linux", [True, False])
def test_allocation_uses_disk_space_and_never_shrinks(monkeypatch, tmp_path, is_linux):
    monkeypatch.setattr(system, "IS_LINUX", is_linux)
    with (tmp_path / "file").open("w+b") as file:
        for size in (10, 2_500_000, 100):
            system.allocate(file, size)
    status = (tmp_path / "file").stat()
    assert status.st_size == 2_500_000 <= status.st_blocks * 512


async def test_portable_port_reservation_needs_no_double_bind(monkeypatch):
    monkeypatch.setattr(system, "IS_LINUX", False)
    async with AsyncExitStack() as stack:
        server = stack.enter_context(socket.socket())
        port = system.reserve_port("127.0.0.3", stack)
        server.bind(("127.0.0.3", port))  # without SO_REUSEADDR, Linux is as strict as macOS
        assert server.getsockname()[1] == port


def test_other_modules_make_no_linux_only_calls():
    pattern = re.compile(r'os\.(fsync|fdatasync|posix_fa\w+|eventfd|sched_\w+)\b|\.madvise\(|"/proc/')
    sources = [*(ROOT / "libs").rglob("*.py"), *(ROOT / "services").rglob("*.py")]
    # For these, a missing file reports nothing.
    readers = {"control_groups.py", "resources.py", "suspended_server.py"}
    assert {path.name for path in sources if pattern.search(path.read_text())} == {"system.py", *readers}


@pytest.mark.system
@pytest.mark.parametrize("tool", ["ss", "lsof"])
def test_the_owner_of_a_taken_port_is_named(monkeypatch, tmp_path, tool):
    program = shutil.which(tool)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(ports, "LOOKUP_TIMEOUT_S", 100)
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        assert ports.describe_listener(port) == f"another program (`sudo lsof -i :{port}` shows which)"
        (tmp_path / tool).symlink_to(program)
        name = Path("/proc/self/comm").read_text().strip()
        assert ports.describe_listener(port) == f"{name!r} (pid {os.getpid()})"


@pytest.mark.system
def test_ps_identifies_a_process_in_any_time_zone(monkeypatch):
    started = local_cluster.start_time_from_ps(os.getpid())
    monkeypatch.setenv("TZ", "JST-9")
    assert started and local_cluster.start_time_from_ps(os.getpid()) == started
    assert local_cluster.start_time_from_ps(1 << 22) is None
