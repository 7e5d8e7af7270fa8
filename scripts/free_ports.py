"""Loopback ports for tests and benchmarks that no other process gets.

Port 0 suits a server that binds once and is never missed. Take a port from here if it is chosen before it is bound, is
bound again after a restart, or must stay closed: the system gives a closed ephemeral port to any other socket.

A process claims a block of ports by binding an abstract Unix socket with the block's name, until it exits.
"""

from __future__ import annotations

import atexit
import os
import socket
import time
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager

HTTP_OFFSET = 10_000
RECORDED_PORTS = range(12_000, 12_768)  # only for recorded data directories, which contain their addresses
PORTS = range(12_768, 22_000)  # these and their HTTP ports are below the system's ephemeral ports
PORT_BLOCK = 16
POOL_SIZE = 16 * PORT_BLOCK  # of one process; there are only 577 blocks for all
_claims: list[socket.socket] = []
_unused: deque[int] = deque()
_used: deque[int] = deque()  # oldest first


def free_port() -> int:
    """A free port from this process's pool.

    The pool is used in rotation, so a port that is closed can be returned again `POOL_SIZE` calls later. For one that
    must stay closed longer than a test, use `free_base_port`.
    """
    for _ in range(POOL_SIZE):
        if not _unused and len(_used) < POOL_SIZE:
            base = free_base_port()
            _unused.extend(range(base, base + PORT_BLOCK))
        port = (_unused or _used).popleft()
        _used.append(port)
        if _free(port) and _free(port + HTTP_OFFSET):
            return port
    raise RuntimeError(f"all {POOL_SIZE} ports of this process are in use: are servers left running?")


def free_address() -> str:
    """`free_port` as host:port."""
    return f"127.0.0.1:{free_port()}"


os.register_at_fork(after_in_child=_unused.clear)  # the pool stays the parent's
os.register_at_fork(after_in_child=_used.clear)


def free_base_port(count: int = PORT_BLOCK) -> int:
    """The first of `count` consecutive free ports, whose HTTP ports (`HTTP_OFFSET` higher) are free as well.

    Each call claims a block until the process exits. Prefer `free_port` for ports that need not be consecutive.
    """
    if count > PORT_BLOCK:
        raise ValueError(f"{count} ports are too many; a block has {PORT_BLOCK}")
    blocks = range(PORTS.start, PORTS.stop, PORT_BLOCK)
    first = os.getpid() % len(blocks)
    for base in [*blocks[first:], *blocks[:first]]:
        if _claim(base) and _all_free(base, count):
            return int(base)
    raise RuntimeError(f"no {count} free ports in {PORTS}")


@contextmanager
def recorded_block(base: int, timeout_s: float = 400) -> Iterator[None]:
    """Claims a block of `RECORDED_PORTS` for a while. Waits while another test, or a server that it killed, has it."""
    deadline_s = time.monotonic() + timeout_s
    while time.monotonic() < deadline_s:
        if claim := _bind_claim(base):
            with claim:
                if _all_free(base, PORT_BLOCK):
                    yield
                    return
        time.sleep(0.2)
    raise RuntimeError(f"the ports from {base} are still in use after {timeout_s} s")


def _all_free(base: int, count: int) -> bool:
    return all(_free(port) and _free(port + HTTP_OFFSET) for port in range(base, base + count))


def _claim(base: int) -> bool:
    """Claim a block for this process. False if another process has it."""
    claim = _bind_claim(base)
    if claim is not None:
        _claims.append(claim)
    return claim is not None


def _bind_claim(base: int) -> socket.socket | None:
    claim = socket.socket(socket.AF_UNIX)
    try:
        claim.bind(f"\0flotta-test-ports-{base}")
    except OSError:
        claim.close()
        return None
    return claim


@atexit.register
def _let_go() -> None:
    for claim in _claims:
        claim.close()


def _free(port: int) -> bool:
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True
