"""Binds the sockets on which HTTP servers listen.

gRPC ports bind their own sockets: the native one in `native/src/rpc/listener.rs`, the other one in grpcio.
`rpc/grpcio_port.py` calls `bind_all` only to find out whether a port is taken.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Iterable
from typing import Any, Final

from flotta_runtime.errors import StartupError

PORTS_TRIED: Final = 16


def bind_all(host: str, port: int, listen: str, protocol: str) -> list[socket.socket]:
    """One socket for each address of `host` (localhost may be IPv4 and IPv6), all bound to one port. They do not listen
    yet. Raises StartupError, which names `listen`, if the port cannot be bound. Blocks for the name lookup."""
    try:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    except OSError as error:
        raise StartupError(f"the {protocol} address {listen} cannot be used: {error.strerror or error}") from error
    addresses = tuple(dict.fromkeys((family, address) for family, _, _, _, address in found))
    # For port 0 the system chooses one that is free at the first address. At the next one it may be taken.
    tries = 1 if port else PORTS_TRIED
    while True:
        tries -= 1
        try:
            return _bind_each(addresses, port)
        except OSError as error:
            if error.errno == errno.EADDRINUSE and tries:
                continue
            hint = "; is another process using this port?" if error.errno == errno.EADDRINUSE else ""
            raise StartupError(f"cannot listen on {listen} for {protocol}: {error.strerror}{hint}") from error


def _bind_each(addresses: Iterable[tuple[int, tuple[Any, ...]]], port: int) -> list[socket.socket]:
    """Addresses that this machine lacks are left out, unless it lacks them all."""
    bound: list[socket.socket] = []
    missing: OSError | None = None
    for family, address in addresses:
        made = None
        try:
            made = socket.socket(family, socket.SOCK_STREAM)
            made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            made.bind((address[0], bound[0].getsockname()[1] if bound else port, *address[2:]))
            made.setblocking(False)
        except OSError as error:
            if made is not None:
                made.close()
            if error.errno not in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT):  # the machine may lack IPv6
                close_all(bound)
                raise
            missing = error
        else:
            bound.append(made)
    if missing is not None and not bound:
        raise missing
    return bound


def close_all(sockets: Iterable[socket.socket]) -> None:
    for one in sockets:
        one.close()
