"""Chooses the address on which a service listens, and binds the sockets of Python's servers.

`native/src/rpc/listener.rs` binds the native gRPC ports by the same rules: a name stands for all its addresses, and
`[::]` accepts IPv4 too.
"""

from __future__ import annotations

import errno
import ipaddress
import re
import socket
from collections.abc import Iterable, Sequence
from functools import cache
from typing import Any, Final

from flotta_runtime.config.addresses import join_address, split_address
from flotta_runtime.errors import StartupError
from flotta_runtime.network.socket_errors import bind_hint

PORTS_TRIED: Final = 16
_IPV4_HOST: Final = re.compile(r"[\d.]*|localhost")
_has_ipv6: Final = cache(socket.has_dualstack_ipv6)


def wildcard_for(*hosts: str) -> str:
    """The host to bind so that others reach this machine at `hosts`. A name may have addresses of either family, now or
    later, so it gets both, unless the system has no IPv6."""
    if all(map(_IPV4_HOST.fullmatch, hosts)):
        return "0.0.0.0"
    return "::" if _has_ipv6() or any(":" in host for host in hosts) else "0.0.0.0"


def all_interfaces(address: str) -> str:
    """The address to bind so that others reach this machine at host:port."""
    host, port = split_address(address)
    return join_address(wildcard_for(host), port)


def is_own_ip(host: str) -> bool:
    """Whether `host` is an IP address that this machine can bind. Looks up no name."""
    try:
        ipaddress.ip_address(host)
        close_all(bind_all(host, 0, host, "TCP"))
    except (ValueError, StartupError):
        return False
    return True


def bind_all(host: str, port: int, listen: str, protocol: str) -> list[socket.socket]:
    """One socket for each address of `host` (localhost may be IPv4 and IPv6), all bound to one port. They do not listen
    yet. Raises StartupError, which names `listen`, if the port cannot be bound. Blocks for the name lookup."""
    try:
        resolved = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    except OSError as error:
        raise StartupError(f"the {protocol} address {listen} cannot be used: {error.strerror or error}") from error
    addresses = tuple(dict.fromkeys((family, address) for family, _, _, _, address in resolved))
    # For port 0 the system chooses one that is free at the first address. At the next one it may be taken.
    tries = 1 if port else PORTS_TRIED
    while True:
        tries -= 1
        try:
            return _bind_each(addresses, port)
        except OSError as error:
            if error.errno == errno.EADDRINUSE and tries:
                continue
            hint = bind_hint(error.errno, port)
            raise StartupError(f"cannot listen on {listen} for {protocol}: {error.strerror}{hint}") from error


def _bind_each(addresses: Sequence[tuple[int, tuple[Any, ...]]], port: int) -> list[socket.socket]:
    """Addresses that this machine lacks are left out, unless it lacks them all."""
    bound: list[socket.socket] = []
    missing: OSError | None = None
    for family, address in addresses:
        made = None
        try:
            made = socket.socket(family, socket.SOCK_STREAM)
            made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if family == socket.AF_INET6:  # of several addresses, each accepts only its own family
                made.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, len(addresses) > 1)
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
    for sock in sockets:
        sock.close()
