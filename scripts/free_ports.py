"""Blocks of free ports for clusters of tests and benchmarks, so that they do not disturb each other.

A process claims a block by an abstract Unix socket with the block's name, until it ends.
"""

from __future__ import annotations

import atexit
import os
import socket

HTTP_OFFSET = 10_000
PORTS = range(12_000, 22_000)  # these and their HTTP ports are below the system's ephemeral ports
PORT_BLOCK = 16
_claims: list[socket.socket] = []


def free_base_port(count: int = PORT_BLOCK) -> int:
    """The first of `count` consecutive free ports, whose HTTP ports (`HTTP_OFFSET` higher) are free as well."""
    if count > PORT_BLOCK:
        raise ValueError(f"{count} ports are too many; a block has {PORT_BLOCK}")
    blocks = range(PORTS.start, PORTS.stop, PORT_BLOCK)
    first = os.getpid() % len(blocks)
    for base in [*blocks[first:], *blocks[:first]]:
        if _claim(base) and all(_free(port) and _free(port + HTTP_OFFSET) for port in range(base, base + count)):
            return int(base)
    raise RuntimeError(f"no {count} free ports in {PORTS}")


def _claim(base: int) -> bool:
    """Claim a block for this process. False if another process has it."""
    claim = socket.socket(socket.AF_UNIX)
    try:
        claim.bind(f"\0flotta-test-ports-{base}")
    except OSError:
        claim.close()
        return False
    _claims.append(claim)
    return True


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
