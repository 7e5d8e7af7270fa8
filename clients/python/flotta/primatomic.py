"""A Primatomic-compatible client. Replace `import primatomic` with `from flotta import primatomic`."""

from __future__ import annotations

from flotta._async.locks import AsyncHeldLock
from flotta._async.primatomic import AsyncClient
from flotta._sync.locks import HeldLock
from flotta._sync.primatomic import Client
from flotta.models import LockInfo
from flotta.primatomic_errors import (
    AlreadyExists,
    DeadlineExceeded,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    OutOfRange,
    PermissionDenied,
    PrimatomicError,
    Unavailable,
)

__all__ = [
    "AlreadyExists",
    "AsyncClient",
    "AsyncHeldLock",
    "Client",
    "DeadlineExceeded",
    "FailedPrecondition",
    "HeldLock",
    "InvalidArgument",
    "LockInfo",
    "NotFound",
    "OutOfRange",
    "PermissionDenied",
    "PrimatomicError",
    "Unavailable",
]
