"""Locks of Primatomic's client.

While a client holds locks, it sends a heartbeat every few seconds. If it is silent for 10 s, or for the lock's `ttl_ms`
if that is less, the cluster gives the lock to others. Each `lock(...)` counts as a client of its own, so threads that
share a client exclude each other.

Invariants:
- A client considers a `lock(...)` lost no later than the cluster may grant it to others. The exception is
  `force_release_lock`, which the client detects at the next heartbeat.
- An acquisition carries an id (`claim`), so retries are idempotent.
- A failed or cancelled acquisition leaves no lock behind, and neither does a cancelled release. If no gateway
  answers, that takes 10 s.
- A forked process releases none of its parent's locks.
- Once nothing refers to a client or its locks, they are no longer renewed.

If a lock of `acquire_lock` has a `ttl_ms`, that is not renewed. If it is 10 s or more, the client detects expiry
only from the next heartbeat.
"""

from __future__ import annotations

import math
import os
from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from types import TracebackType
from typing import Any, Final, cast

from flotta_cluster.errors import LockLost
from flotta_proto.primatomic import locks_pb2 as pb

from flotta._async.lock_heartbeat import AsyncLockHeartbeat, new_session
from flotta._async.primitives import Background, call_back, current_caller, current_owner, is_gone
from flotta._core.lock_lease import SILENT_S, Lease, now_s
from flotta._core.primatomic_arguments import checked
from flotta._core.requests.deadlines import Deadline
from flotta._core.requests.rpc_failures import error_name
from flotta._with_blocks import Block, watched_exit
from flotta.models import Data, Duration, LockInfo
from flotta.primatomic_errors import DeadlineExceeded, FailedPrecondition, PrimatomicError, Unavailable
from flotta.transport.methods import service

FIRST_WAIT_MS: Final = 1_000  # the first request waits only briefly, to notice soon if there is no cluster
WAIT_MS: Final = 300_000  # longest wait of one request; the client keeps its place in the queue for the next one
ANSWER_MS: Final = 1_000  # besides the wait that a program allows: for its requests and their answers
_LOCKS = service(pb, "LockService", "locks")
_HOLDERS = service(pb, "HolderService", "locks")


class AsyncHeldLock:
    """A lock held by this client. Writes made through it are applied only while no other client can hold the lock.

    `token` is a fencing token: it increases with each new holder, so other systems can reject writes from earlier
    holders.
    """

    def __init__(self, locks: AsyncLocks, lease: Lease) -> None:
        self._locks = locks
        self._lease = lease
        self.namespace = lease.namespace
        self.key = lease.key
        self.token = lease.token
        self.read_write = lease.read_write
        self.renew = lease.renew
        self.ttl_ms = lease.ttl_ms
        self.session = lease.session
        self.claim = lease.claim

    @property
    def lost(self) -> bool:
        """Whether the cluster has reported the lock as lost. Prefer `is_held`, which also covers an unreachable
        cluster."""
        return self._lease.lost

    @property
    def is_held(self) -> bool:
        """Whether this client still holds the lock, to the best of its knowledge."""
        return self._lease.is_held

    @property
    def left_s(self) -> float:
        """How long this client still counts on the lock if no gateway answers any more."""
        return self._lease.left_s

    @property
    def is_renewed(self) -> bool:
        """Whether each heartbeat that the cluster confirms resets `left_s`."""
        return self._lease.is_renewed

    async def put_key(self, key: str, value_bytes: Data, ttl_ms: Duration | None = None) -> None:
        """Like the client's `put_key`, but raises FailedPrecondition and writes nothing if the lock was lost."""
        put = {"namespace": self.namespace, "key": key, "value": value_bytes, "ttl_ms": ttl_ms}
        await self._write("PutKey", pb.GuardedPutRequest, put=put)

    async def delete_key(self, key: str) -> None:
        """Delete a key if it exists. Raises FailedPrecondition and deletes nothing if the lock was lost."""
        await self._write("DeleteKey", pb.GuardedDeleteRequest, delete={"namespace": self.namespace, "key": key})

    async def release(self) -> None:
        """Release the lock. Raises FailedPrecondition if it was already lost, in which case another client may have
        held it."""
        await self._locks._release(self._lease)

    async def _write(self, method: str, kind: Any, **fields: Any) -> None:
        guard = pb.Guard(lock=self.key, token=self.token, read_write=self._lease.read_write)
        try:
            await self._locks._call(method, kind, methods=_HOLDERS, changes=True, guard=guard, **fields)
        except FailedPrecondition as error:
            if error_name(error) == LockLost.name:
                self._lease.lose()
            raise


class AsyncLocks(ABC):
    """The lock calls of Primatomic's client."""

    _timeout_ms: float

    def __init__(self) -> None:
        self._heartbeats: dict[object, AsyncLockHeartbeat] = {}  # by event loop or process

    def __getstate__(self) -> dict[str, object]:
        """A pickled client holds no locks."""
        return {**self.__dict__, "_heartbeats": {}}

    async def create_lock(self, namespace: str, key: str, ttl_ms: Duration | None = None) -> None:
        """Create a lock if it does not exist; an existing lock keeps its `ttl_ms`. With `ttl_ms`, a client loses the
        lock that long after acquiring it, unless `lock` renews it."""
        await self._lock_call("CreateLock", pb.CreateLockRequest, namespace, key, ttl_ms=ttl_ms)

    async def create_rw_lock(self, namespace: str, key: str, ttl_ms: Duration | None = None) -> None:
        """Create a read-write lock, which can be held by many readers or by one writer. `ttl_ms` works as in
        `create_lock`."""
        await self._lock_call("CreateRWLock", pb.CreateLockRequest, namespace, key, ttl_ms=ttl_ms)

    async def acquire_lock(self, namespace: str, key: str, timeout_ms: Duration | None = None) -> int:
        """Wait up to `timeout_ms` for the lock; None waits indefinitely. Returns the lock's token, or 0 on timeout.
        Raises DeadlineExceeded if the lock expired before the response arrived, and FailedPrecondition if this client
        already holds the lock or is waiting for it."""
        return await self._acquire_once(namespace, key, timeout_ms, read_write=False, write=True)

    async def acquire_rw_lock(
        self, namespace: str, key: str, timeout_ms: Duration | None = None, *, write: bool = False
    ) -> int:
        """Acquire a read-write lock for reading or writing. The result and errors are those of `acquire_lock`."""
        return await self._acquire_once(namespace, key, timeout_ms, read_write=True, write=write)

    async def release_lock(self, namespace: str, key: str) -> None:
        """Release the lock. Raises FailedPrecondition if this client does not hold it."""
        await self._release_once("ReleaseLock", namespace, key, read_write=False)

    async def release_rw_lock(self, namespace: str, key: str) -> None:
        """Release a read-write lock. Raises FailedPrecondition if this client does not hold it."""
        await self._release_once("ReleaseRWLock", namespace, key, read_write=True)

    async def describe_lock(self, namespace: str, key: str) -> LockInfo:
        """Return the lock's holder and the number of waiting clients. Raises NotFound if the lock does not exist.

        It needs the permission `write` on the namespace.
        """
        return await self._describe("DescribeLock", namespace, key)

    async def describe_rw_lock(self, namespace: str, key: str) -> LockInfo:
        """Return a read-write lock's holders and the number of waiting clients. Raises NotFound if the lock does not
        exist."""
        return await self._describe("DescribeRWLock", namespace, key)

    async def force_release_lock(self, namespace: str, key: str) -> bool:
        """Release the lock regardless of who holds it. Returns whether it was held. Read-write locks are not
        supported."""
        response = await self._lock_call("ForceReleaseLock", pb.ForceReleaseLockRequest, namespace, key)
        return bool(response.released)

    def lock(
        self,
        namespace: str,
        key: str,
        *,
        ttl_ms: Duration | None = None,
        timeout_ms: Duration | None = None,
        on_lost: Callable[[], object] | None = None,
    ) -> AsyncLockContext:
        """Hold a lock for the duration of a block: `async with client.lock("app", "jobs") as held`.

        The lock is created if it does not exist, and renewed while the block runs. If renewals stop, it expires after
        10 s, or after `ttl_ms` if that is shorter. `ttl_ms` defaults to the lock's own. Raises DeadlineExceeded if the
        lock is not acquired within `timeout_ms`.

        `on_lost` is called once, with no arguments, if the client detects during the block that another client may hold
        the lock.

        That can be after another client has acquired the lock, if the process is paused, the lock is force-released, or
        the namespace is dropped. Closing a client calls `on_lost` for each lock that it still holds.
        """
        given = checked(namespace=namespace, key=key, ttl_ms=ttl_ms, timeout_ms=timeout_ms, on_lost=on_lost)
        return AsyncLockContext(self, **given)

    @abstractmethod
    async def _call(self, method: str, kind: Any, **how: Any) -> Any:
        """Send a request to a gateway."""

    def _here(self) -> AsyncLockHeartbeat:
        """The heartbeat of this event loop or process."""
        owner = current_owner()
        heartbeat = self._heartbeats.get(owner)
        if heartbeat is None:
            heartbeat = self._heartbeats.setdefault(owner, AsyncLockHeartbeat(self._keep_alive))
        return heartbeat

    async def _acquire_once(
        self, namespace: str, key: str, timeout_ms: Duration | None, *, read_write: bool, write: bool
    ) -> int:
        given = checked(namespace=namespace, key=key, timeout_ms=timeout_ms)
        wait_ms = given.pop("timeout_ms")
        session = self._here().session
        held = Lease(**given, session=session, read_write=read_write, renew=False)
        try:
            with self._deadline(wait_ms):
                return held.token if await self._take(held, wait_ms, write=write) else 0
        except BaseException:
            self._give_up_in_background(held)
            raise

    def _deadline(self, wait_ms: int | None) -> Deadline:
        """The deadline for all requests of an acquisition."""
        if wait_ms is None:
            return Deadline(math.inf)
        return Deadline(wait_ms + ANSWER_MS if wait_ms else self._timeout_ms)

    async def _take(self, held: Lease, timeout_ms: int | None, *, write: bool = True) -> bool:
        """Acquire a lock and include it in the heartbeat. False: it was not available in time. After an exception the
        caller must give it up."""
        if not await self._acquire(held, timeout_ms, write=write):
            if timeout_ms or held.has_stray_request:
                await self._withdraw(held)
            return False
        if held.left_s < held.life_s / 2:  # the wait has used up most of the lease, as far as this client can know
            lost = await self._keep_alive([held])
            if lost or (held.is_renewed and not held.is_held):
                raise DeadlineExceeded(
                    f"the lock {held.key!r} was lost before this client learned that it had it: the answer took "
                    f"longer than the lock lasts ({held.life_s:g} s)"
                )
        self._here().add(held)
        return True

    async def _acquire(self, held: Lease, timeout_ms: int | None, *, write: bool) -> bool:
        until_s = None if timeout_ms is None else now_s() + timeout_ms / 1000
        method = "AcquireLock"
        kind = cast("Any", pb.AcquireLockRequest)
        fields: dict[str, Any] = {"metadata": held.metadata, "ttl_ms": held.ttl_ms, "on_doubt": held.note_stray_request}
        if held.read_write:
            method = "AcquireRWLock"
            kind = pb.AcquireRWLockRequest
            fields["write"] = write
        most_ms = FIRST_WAIT_MS
        while True:
            left_ms = most_ms if until_s is None else max(0, int((until_s - now_s()) * 1000))
            wait_ms = min(left_ms, most_ms)
            response: pb.AcquireLockResponse = await self._lock_call(
                *(method, kind, held.namespace, held.key), wait_ms=wait_ms, timeout_ms=wait_ms, **fields
            )
            if response.acquired:
                held.token = response.token
                held.life_s = min(SILENT_S, response.ttl_ms / 1000 or SILENT_S)
                return True
            if until_s is not None and left_ms <= most_ms:
                return False
            most_ms = WAIT_MS

    async def _describe(self, method: str, namespace: str, key: str) -> LockInfo:
        response: pb.DescribeLockResponse = await self._call(
            method, pb.DescribeLockRequest, methods=_LOCKS, namespace=namespace, key=key
        )
        return LockInfo(tuple(response.held_by), response.holders, response.waiting, response.token, response.ttl_ms)

    async def _release_once(self, method: str, namespace: str, key: str, *, read_write: bool) -> None:
        here = self._here()
        lock = checked(namespace=namespace, key=key)
        for held in here.held():
            if held.is_of(here.session, **lock, read_write=read_write):
                await self._release(held)
                return
        metadata = (("primatomic-session", here.session),)
        await self._lock_call(method, pb.ReleaseLockRequest, **lock, metadata=metadata)

    async def _release(self, held: Lease) -> None:
        if held.process != os.getpid():
            raise FailedPrecondition(f"the lock {held.key!r} belongs to the process from which this one was forked")
        try:
            self._here().remove(held)
            held.abandon()
            await self._send_release(held)
        except PrimatomicError:
            raise
        except BaseException:  # cancelled, or Ctrl-C
            self._give_up_in_background(held)
            raise

    async def _send_release(self, held: Lease) -> None:
        method = "ReleaseRWLock" if held.read_write else "ReleaseLock"
        await self._lock_call(method, pb.ReleaseLockRequest, held.namespace, held.key, metadata=held.metadata)

    async def _withdraw(self, held: Lease) -> None:
        """Leave the queue, and end the claim. If the acquisition's time is over first, the background does that."""
        try:
            await self._send_release(held)
        except (Unavailable, DeadlineExceeded):
            self._give_up_in_background(held)
        except PrimatomicError:
            return  # it has no claim

    async def _give_up(self, held: Lease) -> None:
        """Release whatever the acquisition has reached: a place in the queue, the lock, or nothing."""
        try:
            await self._send_release(held)
        except PrimatomicError:
            return  # the cluster releases the lock after a while of silence

    def _give_up_in_background(self, held: Lease) -> None:
        """Do `_give_up` in the background."""
        held.abandon()
        self._here().release_in_background(held, Background(lambda: self._give_up(held)))

    async def _release_all(self) -> None:
        """Release the locks of this event loop or process. Others keep theirs."""
        for owner in [owner for owner in self._heartbeats.copy() if is_gone(owner)]:
            self._heartbeats.pop(owner, None)
        here = self._heartbeats.pop(current_owner(), None)
        if here is None:
            return
        for held in here.held():  # first, because the waits below may be long, or end early
            held.lose()
        for held in await here.stop():
            held.lose()
            try:
                await self._send_release(held)
            except (Unavailable, DeadlineExceeded):
                return  # no gateway answers; the cluster releases the locks soon
            except PrimatomicError:
                continue  # the lock was lost before

    async def _keep_alive(self, leases: list[Lease], timeout_s: float = math.inf) -> list[Lease]:
        """Send a heartbeat for leases of one namespace. Returns those that are lost."""
        sent_s = now_s()
        fields: dict[str, Any] = {
            "metadata": (("primatomic-session", leases[0].session),),
            "namespace": leases[0].namespace,
            "held": [
                pb.Held(key=lease.key, read_write=lease.read_write, claim=lease.claim, renew=lease.renew)
                for lease in leases
            ],
            "most_ms": timeout_s * 1000,
        }
        lost = set((await self._call("KeepAlive", pb.KeepAliveRequest, methods=_HOLDERS, **fields)).lost)
        for lease in leases:
            if lease.claim not in lost:
                lease.confirm(sent_s)
        return [lease for lease in leases if lease.claim in lost]

    async def _lock_call(self, method: str, kind: Any, namespace: str, key: str, **fields: Any) -> Any:
        fields |= {"namespace": namespace, "key": key}
        return await self._call(method, kind, methods=_LOCKS, changes=True, **fields)


@dataclass(eq=False)
class AsyncLockContext:
    """The context manager that `AsyncLocks.lock` returns."""

    locks: AsyncLocks
    namespace: str
    key: str
    ttl_ms: int | None
    timeout_ms: int | None
    on_lost: Callable[[], object] | None
    # Each open block with the task or thread that entered it. There are several only after a loss of the lock.
    _entered: dict[Lease, object] = field(default_factory=dict, init=False, repr=False)
    _blocks: dict[object, Block] = field(default_factory=dict, init=False, repr=False)  # that are about to be entered

    async def __aenter__(self) -> AsyncHeldLock:
        locks = self.locks
        block = self._blocks.pop(current_caller(), None)
        until_s = now_s() + (self.timeout_ms or math.inf) / 1000
        deadline = locks._deadline(self.timeout_ms)
        with deadline:
            await locks.create_lock(self.namespace, self.key)
        lease = Lease(self.namespace, self.key, new_session(), read_write=False, renew=True)
        lease.ttl_ms = self.ttl_ms
        if self.on_lost is not None:
            lease.on_lost.append(partial(call_back, self.on_lost, f"on_lost of the lock {self.key!r}"))
        lease.block = block
        if lease.is_orphaned:  # no `with` statement has looked up the exit
            lease.block = None
        try:
            with deadline:
                is_taken = await locks._take(lease, self.timeout_ms)
            if is_taken:
                self._entered[lease] = current_caller()
                return AsyncHeldLock(locks, lease)
        except BaseException as error:
            locks._give_up_in_background(lease)
            self._entered.pop(lease, None)
            if isinstance(error, DeadlineExceeded) and now_s() >= until_s:
                text = f"the lock {self.key!r} was not available within {self.timeout_ms} ms: {error}"
                raise DeadlineExceeded(text) from None
            raise
        raise DeadlineExceeded(f"the lock {self.key!r} was not available within {self.timeout_ms} ms")

    @watched_exit
    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        lease = self._leave()
        if lease is None or lease.process != os.getpid():
            return
        try:
            await self.locks._release(lease)
        except PrimatomicError as failure:
            if error is None:
                raise
            error.add_note(f"the lock {self.key!r} was not released: {failure}")

    def _will_enter(self, block: Block) -> None:
        self._blocks[current_caller()] = block

    def _leave(self) -> Lease | None:
        """The acquisition of the block that ends: the caller's newest, or the oldest if the caller has entered none."""
        entered = self._entered.copy()
        caller = current_caller()
        lease = next((lease for lease in reversed(entered) if entered[lease] is caller), next(iter(entered), None))
        if lease is not None:
            self._entered.pop(lease, None)
        return lease
