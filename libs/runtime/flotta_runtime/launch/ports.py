"""Checks that ports are free, and names the program that has taken one."""

from __future__ import annotations

import errno
import re
import socket
import subprocess

from flotta_runtime import system
from flotta_runtime.config.addresses import join_address
from flotta_runtime.errors import StartupError

LOOKUP_TIMEOUT_S = 5


def is_taken(host: str, port: int) -> bool:
    """Other bind errors are left to the service, which reports them."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        # macOS lets a socket share the port of one that listens on all addresses, as AirPlay does. Clients of
        # `localhost` would then reach either program.
        addresses = (host,) if system.IS_LINUX else (host, "")
        for address in addresses:
            with socket.socket(family) as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                if family == socket.AF_INET6:  # as the services do
                    probe.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
                probe.bind((address, port))
    except OSError as error:
        return error.errno == errno.EADDRINUSE
    return False


def require_free(host: str, port: int, flag_usage: str) -> None:
    if is_taken(host, port):
        raise StartupError(
            f"cannot listen on {join_address(host, port)}: the port is in use by {describe_listener(port)}. "
            f"Stop that program, or choose another port with {flag_usage}"
        )


def describe_listener(port: int) -> str:
    """Most Linux systems have ss, and macOS has lsof. Both show only the user's own processes."""
    for command, pattern in (
        (["ss", "-ltnp", f"sport = :{port}"], r'\("(?P<name>.+?)",pid=(?P<pid>\d+)'),
        (["lsof", "-nP", f"-iTCP:{port}", "-sTCP:LISTEN", "-Fpc"], r"p(?P<pid>\d+)\nc(?P<name>.+)"),
    ):
        try:
            output = subprocess.run(command, capture_output=True, timeout=LOOKUP_TIMEOUT_S, check=False).stdout
        except (OSError, subprocess.TimeoutExpired):
            continue
        if match := re.search(pattern, output.decode(errors="replace")):
            hint = ", the AirPlay Receiver in System Settings" if match["name"].startswith("ControlCe") else ""
            return f"{match['name']!r} (pid {match['pid']}{hint})"
    return f"another program (`sudo lsof -i :{port}` shows which)"
