"""Test ports are never ephemeral or shared with another process, and do not run out."""

import socket
import subprocess
import sys
from pathlib import Path

from scripts import free_ports
from scripts.free_ports import POOL_SIZE, PORT_BLOCK, free_port

ROOT = Path(free_ports.__file__).parents[1]


def test_ports_rotate_within_a_bounded_pool_below_the_ephemeral_range() -> None:
    claims = len(free_ports._claims)
    ports = [free_port() for _ in range(3 * POOL_SIZE)]
    assert len(set(ports[: POOL_SIZE // 2])) == POOL_SIZE // 2
    assert len(free_ports._claims) - claims < 2 * POOL_SIZE // PORT_BLOCK
    assert max(ports) + free_ports.HTTP_OFFSET < 32_768


def test_a_port_in_use_is_skipped() -> None:
    port = free_port()
    with socket.create_server(("127.0.0.1", port)):
        assert port not in {free_port() for _ in range(2 * POOL_SIZE)}


def test_a_forked_child_gets_other_ports_than_its_parent() -> None:
    program = """
import os
from scripts.free_ports import PORT_BLOCK, free_port
first = free_port()
if os.fork() == 0:
    os._exit(free_port() in range(first, first + PORT_BLOCK))
assert os.wait()[1] == 0
"""
    subprocess.run([sys.executable, "-c", program], cwd=ROOT, check=True)
