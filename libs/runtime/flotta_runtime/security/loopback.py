"""Recognises hosts that can only be this machine."""

from __future__ import annotations

import ipaddress
from collections.abc import Sequence


def is_loopback(host: str) -> bool:
    """Whether `host`, a name or an address without brackets, can only be this machine."""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host.lower() == "localhost"


def is_exposed(listen: str | None) -> bool:
    """Whether other hosts can reach a port at this host:port. The peer's address would not tell: behind a local proxy,
    every peer is on loopback."""
    return listen is not None and not is_loopback(host_of(listen))


def is_among(address: str, others: Sequence[str]) -> bool:
    """Whether `others` has the address, perhaps under another name of this machine."""
    here = is_loopback(host_of(address))
    ports = [other.rpartition(":")[2] for other in others if here and is_loopback(host_of(other))]
    return address in others or address.rpartition(":")[2] in ports


def host_of(address: str) -> str:
    return address.rpartition(":")[0].strip("[]")
