"""Addresses (host:port) and ids of processes, as people write them in settings and requests."""

from __future__ import annotations

LOOKUP_S = 30.0
"""How long a name lookup may take: longer than the system's resolver needs to give up on two name servers. It never
counts against the timeout for connecting. `native/src/link/lookup.rs` has the same limit."""


def split_address(address: str) -> tuple[str, int]:
    """Host and port of a valid address. An IPv6 host is returned without its brackets."""
    host, _, port = address.rpartition(":")
    return host.removeprefix("[").removesuffix("]"), int(port)


def join_address(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def shown(text: str) -> str:
    """A value for an error message: quoted, and shortened if it is long."""
    return repr(text) if len(text) <= 80 else f"{text[:40]!r}… ({len(text)} characters)"


def check_address(text: str, *, port_min: int = 1) -> str:
    """Returns `text` if it is host:port with port_min ≤ port ≤ 65535. Raises ValueError with a sentence otherwise."""
    if "://" in text:
        raise ValueError(f"{shown(text)} is a URL; it must be host:port")
    host, colon, port = text.rpartition(":")
    if not colon or (":" in host and not (host.startswith("[") and host.endswith("]"))):
        hint = "; write an IPv6 host in brackets" if text.count(":") > 1 else ""
        raise ValueError(f"{shown(text)} has no port; it must be host:port{hint}")
    if not host.strip("[]") or not host.isascii() or not host.isprintable() or any(c in " /,=@" for c in host):
        raise ValueError(f"{shown(text)} has no usable host; it must be host:port")
    if not (port.isascii() and port.isdecimal() and len(port) <= 5) or not port_min <= int(port) <= 65535:
        raise ValueError(f"{shown(text)} has a bad port; a port is a number from {port_min} to 65535")
    return text


def check_id(text: str) -> str:
    """Returns `text` if it is a valid id of a node. Raises ValueError otherwise."""
    plain = text.replace("-", "a").replace("_", "a").replace(".", "a")
    if not 0 < len(text) <= 128 or not text[0].isalnum() or not (plain.isascii() and plain.isalnum()):
        raise ValueError(
            f"{shown(text)} must be 1 to 128 letters, digits, '.', '_' or '-', and start with a letter or digit"
        )
    return text
