"""Flotta's Python client and command line.

>>> from flotta import Client
>>> with Client("localhost:7000") as client:
...     version = client.put("greeting", "hello", ttl_ms=60_000)
...     client.get("greeting").value
b'hello'

`AsyncClient` offers the same API for asyncio.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

from flotta_cluster.error_info import Effect, ErrorReason
from flotta_runtime.tls.tls_files import TlsFiles

from flotta._core.transactions.running_functions import outside_transaction
from flotta._warning_types import WarningCode
from flotta.any_of import AnyOf
from flotta.changes import Change
from flotta.errors import (
    AlreadyExistsError,
    BatchError,
    BoundError,
    CompactedError,
    DecodeError,
    DuplicateError,
    FlottaError,
    FlottaWarning,
    InternalError,
    InvalidArgumentError,
    LeaseLostError,
    LockLostError,
    LockTimeoutError,
    NoIndexError,
    NoTableError,
    OutcomeUnknownError,
    PayloadTooLargeError,
    PermissionDeniedError,
    PreconditionFailedError,
    RateLimitedError,
    RewriteError,
    UnansweredReadError,
    UnavailableError,
    UpgradeRequiredError,
    VersionMismatchError,
)
from flotta.models import (
    Call,
    Codec,
    Consistency,
    CursorPage,
    Data,
    Delete,
    Duration,
    Entry,
    Get,
    Guarantee,
    IndexField,
    IndexInfo,
    Instant,
    JobInfo,
    Outcome,
    Page,
    Put,
    QueueStats,
    Request,
    Schedule,
    ScheduleInfo,
    TableInfo,
)
from flotta.rewrite_progress import RewriteProgress
from flotta.urls import split_url

if TYPE_CHECKING:
    from flotta._async.client import AsyncClient
    from flotta._async.client_locks import AsyncHeldLock
    from flotta._async.commits.conditional import AsyncConditional
    from flotta._async.indexes.indexes import AsyncIndex
    from flotta._async.queues.consumers import AsyncConsumer
    from flotta._async.queues.job_scans import AsyncJobScan
    from flotta._async.queues.jobs import AsyncJob
    from flotta._async.queues.queues import AsyncQueue
    from flotta._async.scans import AsyncScan
    from flotta._async.sessions import AsyncSession
    from flotta._async.snapshots import AsyncSnapshot
    from flotta._async.tables import AsyncTable
    from flotta._async.transactions.transaction import AsyncTransaction
    from flotta._async.transactions.txn_indexes import AsyncTransactionIndex
    from flotta._async.watches.live import AsyncLive
    from flotta._async.watches.watches import AsyncWatch
    from flotta._sync.client import Client
    from flotta._sync.client_locks import HeldLock
    from flotta._sync.commits.conditional import Conditional
    from flotta._sync.indexes.indexes import Index
    from flotta._sync.queues.consumers import Consumer
    from flotta._sync.queues.job_scans import JobScan
    from flotta._sync.queues.jobs import Job
    from flotta._sync.queues.queues import Queue
    from flotta._sync.scans import Scan
    from flotta._sync.sessions import Session
    from flotta._sync.snapshots import Snapshot
    from flotta._sync.tables import Table
    from flotta._sync.transactions.transaction import Transaction
    from flotta._sync.transactions.txn_indexes import TransactionIndex
    from flotta._sync.watches.live import Live
    from flotta._sync.watches.watches import Watch
    from flotta.keys import key, split_key

    __version__: str

__all__ = [
    "AlreadyExistsError",
    "AnyOf",
    "AsyncClient",
    "AsyncConditional",
    "AsyncConsumer",
    "AsyncHeldLock",
    "AsyncIndex",
    "AsyncJob",
    "AsyncJobScan",
    "AsyncLive",
    "AsyncQueue",
    "AsyncScan",
    "AsyncSession",
    "AsyncSnapshot",
    "AsyncTable",
    "AsyncTransaction",
    "AsyncTransactionIndex",
    "AsyncWatch",
    "BatchError",
    "BoundError",
    "Call",
    "Change",
    "Client",
    "Codec",
    "CompactedError",
    "Conditional",
    "Consistency",
    "Consumer",
    "CursorPage",
    "Data",
    "DecodeError",
    "Delete",
    "DuplicateError",
    "Duration",
    "Effect",
    "Entry",
    "ErrorReason",
    "FlottaError",
    "FlottaWarning",
    "Get",
    "Guarantee",
    "HeldLock",
    "Index",
    "IndexField",
    "IndexInfo",
    "Instant",
    "InternalError",
    "InvalidArgumentError",
    "Job",
    "JobInfo",
    "JobScan",
    "LeaseLostError",
    "Live",
    "LockLostError",
    "LockTimeoutError",
    "NoIndexError",
    "NoTableError",
    "Outcome",
    "OutcomeUnknownError",
    "Page",
    "PayloadTooLargeError",
    "PermissionDeniedError",
    "PreconditionFailedError",
    "Put",
    "Queue",
    "QueueStats",
    "RateLimitedError",
    "Request",
    "RewriteError",
    "RewriteProgress",
    "Scan",
    "Schedule",
    "ScheduleInfo",
    "Session",
    "Snapshot",
    "Table",
    "TableInfo",
    "TlsFiles",
    "Transaction",
    "TransactionIndex",
    "UnansweredReadError",
    "UnavailableError",
    "UpgradeRequiredError",
    "VersionMismatchError",
    "WarningCode",
    "Watch",
    "key",
    "outside_transaction",
    "split_key",
    "split_url",
]


_MODULES = {
    "Client": "client",
    "Conditional": "commits.conditional",
    "Consumer": "queues.consumers",
    "HeldLock": "client_locks",
    "Index": "indexes.indexes",
    "Job": "queues.jobs",
    "JobScan": "queues.job_scans",
    "Live": "watches.live",
    "Queue": "queues.queues",
    "Scan": "scans",
    "Session": "sessions",
    "Snapshot": "snapshots",
    "Table": "tables",
    "Transaction": "transactions.transaction",
    "TransactionIndex": "transactions.txn_indexes",
    "Watch": "watches.watches",
}
"""The module of each class in `flotta._sync`, and with `Async` before its name in `flotta._async`."""


def _lazy_attribute(name: str) -> Any:
    """Imports a client when it is first used: that takes long, and most programs need one kind."""
    if name == "__version__":
        from importlib.metadata import version

        return version("flotta")
    if name in ("key", "split_key"):
        return globals().setdefault(name, _import_name("flotta.keys", name))
    if name == "IndexWarning":  # `from flotta import …` would drop the message of an AttributeError
        raise ImportError("flotta.IndexWarning does not exist: a query that could miss rows raises. Use FlottaWarning")
    module = _MODULES.get(name.removeprefix("Async"))
    if module is None:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    package = "_async" if name.startswith("Async") else "_sync"
    return globals().setdefault(name, _import_name(f"flotta.{package}.{module}", name))


def _import_name(module: str, name: str) -> Any:
    try:
        return getattr(import_module(module), name)
    except AttributeError as error:  # `from flotta import …` would drop it, and say only "cannot import name"
        raise ImportError(f"{module} cannot be imported: {error}", name=module) from error


if not TYPE_CHECKING:  # otherwise a type checker would accept every name
    __getattr__ = _lazy_attribute


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
