"""gRPC's status codes, and the error of a failed call. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntEnum


class Code(IntEnum):
    """The status codes of gRPC."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16

    @classmethod
    def _missing_(cls, value: object) -> Code:
        return cls.UNKNOWN


class RpcError(Exception):
    """The error of a failed gRPC call.

    `was_sent`: a server may have the request; otherwise it may always be retried. `others_answered`: the server has
    answered other requests meanwhile, so there is no reason to fail over. `certificate`: the certificate problem that
    prevents a connection, if one is known. `is_failover`: the gateway is silent or cut off, and the call should move to
    another one. `is_connect_timeout`: the server did not answer while the connection was being made.
    `is_lookup_slow`: looking its name up took most of that time. `is_proxied`: the connection was to go through a
    proxy. `is_too_old`: the server's release is not supported.
    """

    others_answered = is_failover = False
    is_connect_timeout = False
    is_lookup_slow = False
    is_proxied = False
    is_too_old = False
    certificate = ""

    def __init__(
        self, code: Code, details: str, trailers: Mapping[str, str] | None = None, was_sent: bool = True
    ) -> None:
        super().__init__(code, details)  # for copies and pickles, which get the rest from `__dict__`
        self.code = code
        self.details = details or code.name
        self.trailers = trailers or {}
        self.was_sent = was_sent

    def __str__(self) -> str:
        return f"{self.code.name}: {self.details}"


def lost(details: str) -> RpcError:
    return RpcError(Code.UNAVAILABLE, details)


def not_sent(details: str) -> RpcError:
    return RpcError(Code.UNAVAILABLE, details, was_sent=False)


def too_long(size: int, limit: int) -> RpcError:
    """In the words of gRPC's servers, so that both are recognised alike."""
    return RpcError(Code.RESOURCE_EXHAUSTED, f"message larger than max ({size} vs. {limit})")
