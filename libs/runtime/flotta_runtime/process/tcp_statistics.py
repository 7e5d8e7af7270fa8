"""Reads the kernel's statistics of this process's TCP connections. Only Linux has them."""

from __future__ import annotations

import os
import socket
import struct
import sys
from contextlib import suppress
from itertools import islice
from typing import Final

from flotta_runtime.process.path_findings import ConnectionCounts

DESCRIPTORS_MAX: Final = 512  # looking at more would compete with the event loop
_TCP_INFO: Final = struct.Struct("=68xI28xI16xQ28xI")
"""Fields of `struct tcp_info`: tcpi_rtt, tcpi_total_retrans, tcpi_bytes_acked and tcpi_data_segs_out."""


def sample_connections() -> dict[str, ConnectionCounts]:
    """The connections to other hosts, by the inode of the socket."""
    sample = {}
    with suppress(OSError), os.scandir("/proc/self/fd") as entries:  # not Linux, or no descriptor is left
        for entry in islice(entries, DESCRIPTORS_MAX):
            with suppress(OSError):  # it was closed meanwhile, or is no TCP connection
                name = os.readlink(entry.path)
                counts = connection_counts(int(entry.name)) if name.startswith("socket:") else None
                if counts is not None and os.readlink(entry.path) == name:
                    sample[name] = counts
    return sample


def connection_counts(descriptor: int) -> ConnectionCounts | None:
    """None within this host, or if the kernel is too old. The descriptor is only borrowed."""
    if sys.platform != "linux":
        return None
    connection = socket.socket(fileno=descriptor)
    try:
        info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
        host = connection.getpeername()[0]
        is_own_host = host == connection.getsockname()[0]
    finally:
        connection.detach()
    if len(info) < _TCP_INFO.size or is_own_host:
        return None
    round_trip_us, retransmissions, acknowledged_bytes, segments = _TCP_INFO.unpack(info)
    return ConnectionCounts(
        host.removeprefix("::ffff:"), segments, retransmissions, acknowledged_bytes, round_trip_us // 1000
    )
