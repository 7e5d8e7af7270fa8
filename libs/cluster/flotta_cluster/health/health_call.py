"""A gRPC health check that does not need the package with the protocol's messages.

Both messages have a single field, which is encoded here. An empty request asks whether the process answers at all. A
request that names a service asks whether the process can do its work (`/readyz`).
"""

from __future__ import annotations

from collections.abc import Mapping

CHECK = "/grpc.health.v1.Health/Check"
ASK = b""
SERVING = b"\x08\x01"  # field 1, value 1
# Trailers of the answer:
REMARK = "x-flotta-remark"  # something that an operator should know, though nothing is wrong
PROBLEM = "x-flotta-problem"  # what the process says is wrong with it
RELEASE = "x-flotta-release"  # the release of the process
NOT_READY = "x-flotta-not-ready"  # why the process cannot do its work
CUT_OFF = "x-flotta-cut-off"  # why slow calls at this gateway should move to another one
CUT_OFF_CODE = "x-flotta-cut-off-code"  # the same for programs
ADDRESS = "x-flotta-address"  # the address that a gateway reports to the coordinators
COORDINATORS = "x-flotta-coordinators"  # the addresses in a gateway's settings, with commas
BLOCKED = "x-flotta-blocked"  # with UNAVAILABLE: why the event loop is blocked; DISK_CODE, or another word
DISK_CODE = "disk"
# Values of CUT_OFF_CODE:
PARTIAL_CODE = "partial"  # some shards are out of reach
ISOLATED_CODE = "isolated"  # most storage nodes are, so any other gateway is probably better


def is_isolated(trailers: Mapping[str, str]) -> bool:
    """Whether a gateway's health check reports that it reaches too few storage nodes to be useful."""
    return trailers.get(CUT_OFF_CODE) == ISOLATED_CODE


def ask(service: str) -> bytes:
    """The request for one service, whose name has less than 128 bytes."""
    name = service.encode("ascii")
    return bytes((0x0A, len(name))) + name
