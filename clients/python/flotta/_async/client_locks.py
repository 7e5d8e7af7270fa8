"""`client.lock`: the locks of Primatomic's client, without set-up and with the errors of this SDK.

The locks are transient, and all in one namespace, which the gateway creates. Leases, heartbeats, forks and interrupts
are handled by `locks`. That module catches Primatomic's errors, so they are translated only on their way out.
"""

from __future__ import annotations

from collections.abc import Callable
from types import TracebackType
from typing import Any

from flotta_cluster.tables.namespace_rows import lock_name_fault
from flotta_cluster.tables.namespaces import LOCK_NAMESPACE
from flotta_proto.primatomic import locks_pb2 as pb

from flotta._async import locks, primatomic
from flotta._async.calls import AsyncCalls
from flotta._async.observed_methods import observed, on_cluster
from flotta._core import arguments
from flotta._core.error_fields import as_partial
from flotta._core.lock_lease import Lease
from flotta._with_blocks import Block, watched_exit
from flotta.errors import FlottaError, InvalidArgumentError, LockLostError, LockTimeoutError
from flotta.models import Duration
from flotta.primatomic_errors import DeadlineExceeded, FailedPrecondition, NotFound, PrimatomicError
from flotta.transport.methods import service

_HOLDERS = service(pb, "HolderService", "client.lock")


class AsyncHeldLock:
    """The lock held inside a `client.lock` block.

    `name` is the lock's name. `token` is a fencing token: it is greater than the token of every earlier holder.
    """

    def __init__(self, held: locks.AsyncHeldLock) -> None:
        self._held = held
        self.name = held.key
        self.token = held.token

    @property
    def is_held(self) -> bool:
        """Whether this client still holds the lock. Becomes False before another client can acquire the lock, unless
        the lock is force-released."""
        return self._held.is_held

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name!r}, token {self.token}, {'held' if self.is_held else 'not held'}>"


class AsyncLockBlock:
    """The context manager that `client.lock` returns."""

    def __init__(self, calls: AsyncCalls, context: locks.AsyncLockContext) -> None:
        self._calls = calls  # for its spans
        self._context = context

    @observed("lock.acquire", on_cluster)
    async def __aenter__(self) -> AsyncHeldLock:
        try:
            return AsyncHeldLock(await self._context.__aenter__())
        except PrimatomicError as failure:
            raise _translated(failure) from None

    @watched_exit
    @observed("lock.release", on_cluster)
    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            # Through the class, because a lookup on the instance announces a new `with` statement.
            await locks.AsyncLockContext.__aexit__(self._context, kind, error, trace)
        except PrimatomicError as failure:
            raise as_partial(_translated(failure)) from None  # the block has run

    def _will_enter(self, block: Block) -> None:
        self._context._will_enter(block)


class AsyncClientLocks(primatomic.AsyncClient):
    """Primatomic's client on the connections of a `flotta` client."""

    def __init__(self, calls: AsyncCalls) -> None:
        locks.AsyncLocks.__init__(self)
        self._calls = calls
        self._connections = calls.connections
        self._timeout_ms = calls.timeout_ms

    def block(
        self, name: str, timeout_ms: Duration | None, ttl_ms: Duration | None, on_lost: Callable[[], object] | None
    ) -> AsyncLockBlock:
        if fault := lock_name_fault(arguments.name("name", name)):
            raise InvalidArgumentError(f"name {fault}")
        arguments.limit_ms("ttl_ms", ttl_ms, "for the default")  # Primatomic's client takes 0 for that
        try:
            context = self.lock(LOCK_NAMESPACE, name, ttl_ms=ttl_ms, timeout_ms=timeout_ms, on_lost=on_lost)
        except PrimatomicError as failure:
            raise _translated(failure) from None
        return AsyncLockBlock(self._calls, context)

    async def create_lock(self, namespace: str, key: str, ttl_ms: Duration | None = None) -> None:
        """Nothing to do: the acquisition creates the lock."""

    async def _lock_call(self, method: str, kind: Any, namespace: str, key: str, **fields: Any) -> Any:
        if method != "AcquireLock":
            return await super()._lock_call(method, kind, namespace, key, **fields)
        fields |= {"namespace": namespace, "key": key}
        return await self._call("AcquireTransientLock", kind, methods=_HOLDERS, changes=True, **fields)

    async def _release(self, held: Lease) -> None:
        was_held = held.is_held
        try:
            await super()._release(held)
        except PrimatomicError as failure:
            if was_held and not isinstance(failure, FailedPrecondition | NotFound):
                raise
            text = f"the lock {held.key!r} was lost before its block ended, so another client may have held it"
            raise FailedPrecondition(text) from LockLostError(f"{text} ({failure})")


def _translated(failure: PrimatomicError) -> FlottaError:
    """The SDK's error from which Primatomic's was made. Only those that `locks` raises by itself have none."""
    if isinstance(failure.__cause__, FlottaError):
        return failure.__cause__
    return (LockTimeoutError if isinstance(failure, DeadlineExceeded) else InvalidArgumentError)(str(failure))
