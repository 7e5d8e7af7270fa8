"""`primatomic.v1.LockService` and `HolderService`: locks of namespaces, and writes that are done only while a lock is
held, which its fencing token proves."""

from __future__ import annotations

import secrets
from collections.abc import Callable
from functools import partialmethod
from typing import Any, Final

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import InvalidArgument, LockLost, PreconditionFailed, RateLimited
from flotta_cluster.permissions import Right
from flotta_cluster.requests.request_checks import check_ttl, check_value_size
from flotta_cluster.tables.namespace_rows import held_key
from flotta_cluster.tables.namespaces import LOCK_NAMESPACE
from flotta_proto.flotta.locks_pb2 import LockAnswer, LockRequest
from flotta_proto.flotta.txn_pb2 import Compare, DeleteStep, PutStep, Step, Txn
from flotta_proto.primatomic import kv_pb2
from flotta_proto.primatomic import locks_pb2 as pb
from flotta_proto.primatomic.locks_pb2_grpc import HolderServiceServicer, LockServiceServicer
from flotta_runtime.rpc.server import CALLS_MAX

from flotta_gateway.core.missing import MissingKey
from flotta_gateway.dispatch.node_call import RequestFailed
from flotta_gateway.face_context import FaceContext
from flotta_gateway.faces.primatomic.lock_broker import LockBroker, has_moved
from flotta_gateway.faces.primatomic.lock_clients import LockClient, LockClients, public_name
from flotta_gateway.faces.primatomic.lock_namespace import authenticate, lock_namespace
from flotta_gateway.faces.primatomic.namespace_access import (
    checked_key,
    checked_name,
    namespace_table,
    request_id_of,
    success_fields,
)
from flotta_gateway.faces.primatomic.rows import NamespaceRows

FULL_RETRY_AFTER_MS: Final = 1_000
WAITING_MAX: Final = CALLS_MAX // 2  # on this gateway, so that other requests have room
HELD_MAX: Final = 10_000  # in one KeepAlive
OF_SOURCE: Final = (
    "this namespace mirrors one of another cluster, which has its locks: acquire and release them through a gateway of "
    "that cluster"
)
_OK: Final = kv_pb2.Status()


class LockBrokers:
    """The gateway's brokers, one for each namespace with clients that use its locks."""

    def __init__(self, gateway: FaceContext) -> None:
        self._gateway = gateway
        self._brokers: dict[str, LockBroker] = {}
        self._clients = LockClients(need_session=gateway.settings.locks_need_session)
        self.waiting = 0  # requests that wait, or are about to

    def get(self, table: str) -> LockBroker:
        """Raises PreconditionFailed for a mirror, whose locks are at its source."""
        known = self._gateway.routing.maps.current.table(table)
        if known is not None and known.is_mirror:
            self._gateway.permissions.caller().require(Right.WRITE, known.table_id, table)
            raise PreconditionFailed(OF_SOURCE, ErrorInfo(ErrorReason.IS_MIRROR))
        broker = self._brokers.get(table)
        if broker is None:
            broker = self._brokers[table] = LockBroker(
                self._gateway.dispatcher, table, self._gateway.clock, self._forget
            )
        return broker

    def _forget(self, broker: LockBroker) -> None:
        if self._brokers.get(broker.table) is broker:
            del self._brokers[broker.table]

    def client(self, context: Any) -> LockClient:
        return self._clients.client_of(context, self._gateway.permissions.caller().name)


class LockService(LockServiceServicer):
    """Locks that one client has at a time (`Lock`), and locks that many readers share (`RWLock`)."""

    def __init__(self, gateway: FaceContext, brokers: LockBrokers) -> None:
        self._gateway = gateway
        self._brokers = brokers

    async def ForceReleaseLock(self, request: pb.ForceReleaseLockRequest, context: Any) -> pb.ForceReleaseLockResponse:
        force = LockRequest.Release(id=request_id_of(context) or secrets.token_hex(8))
        answer = await self._ask(request, context, read_write=False, force=force)
        return pb.ForceReleaseLockResponse(**success_fields(request), released=answer.holders > 0)

    async def _create(self, request: pb.CreateLockRequest, context: Any, *, read_write: bool) -> pb.CreateLockResponse:
        check_ttl("ttl_ms", request.ttl_ms)
        await self._ask(request, context, read_write=read_write, create=LockRequest.Create(ttl_ms=request.ttl_ms))
        return pb.CreateLockResponse(**success_fields(request))

    async def _describe(
        self, request: pb.DescribeLockRequest, context: Any, *, read_write: bool
    ) -> pb.DescribeLockResponse:
        answer = await self._ask(request, context, read_write=read_write, describe=LockRequest.Describe())
        return pb.DescribeLockResponse(
            **success_fields(request),
            ttl_ms=answer.ttl_ms,
            token=answer.token,
            holders=answer.holders,
            waiting=answer.waiting,
            held_by=map(public_name, answer.sessions),
        )

    async def acquire(
        self, request: Any, context: Any, *, read_write: bool, transient: bool = False
    ) -> pb.AcquireLockResponse:
        wait_ms = request.timeout_ms if request.HasField("timeout_ms") else None  # None: no limit; 0: do not wait
        if self._brokers.waiting >= WAITING_MAX:
            text = f"{WAITING_MAX} clients of this gateway are already waiting for locks"
            raise RateLimited(text, retry_after_ms=FULL_RETRY_AFTER_MS)
        check_ttl("ttl_ms", request.ttl_ms)
        async with namespace_table(self._gateway, context, request.namespace) as table:
            reads = read_write and not request.write
            acquire = LockRequest.Acquire(reads=reads, ttl_ms=request.ttl_ms, transient=transient)
            acquisition = LockRequest(lock=checked_name(request.key), read_write=read_write, acquire=acquire)
            broker = self._brokers.get(table)
            client = self._brokers.client(context)
            self._brokers.waiting += 1
            try:
                code, claim = await broker.acquire(client, acquisition, self._gateway.deadline_ms(context), wait_ms)
            finally:
                self._brokers.waiting -= 1
            _check_code(code, request.key, request.namespace)
        token = claim.token if code == LockAnswer.DONE else 0
        return pb.AcquireLockResponse(**success_fields(request), acquired=token > 0, token=token, ttl_ms=claim.ttl_ms)

    async def _release(
        self, request: pb.ReleaseLockRequest, context: Any, *, read_write: bool
    ) -> pb.ReleaseLockResponse:
        async with namespace_table(self._gateway, context, request.namespace) as table:
            broker = self._brokers.get(table)
            client = self._brokers.client(context)
            lock = checked_name(request.key)
            try:
                answer = await broker.ask(
                    *(self._gateway.deadline_ms(context), lock),
                    read_write=read_write,
                    session=client.session,
                    claim=client.claim,
                    # A retry through another gateway counts as the same release.
                    release=LockRequest.Release(id=client.claim or secrets.token_hex(8)),
                )
            except RequestFailed as failed:
                if has_moved(failed.failure):  # otherwise a cancelled move would give the lock back to this client
                    broker.forget(client.session, client.claim, lock, read_write=read_write)
                raise
            broker.forget(client.session, client.claim, lock, read_write=read_write)
            _check_code(answer.code, request.key, request.namespace)
        return pb.ReleaseLockResponse(**success_fields(request), released=True)

    async def _ask(self, request: Any, context: Any, *, read_write: bool, **fields: Any) -> LockAnswer:
        async with namespace_table(self._gateway, context, request.namespace) as table:
            broker = self._brokers.get(table)
            lock = checked_name(request.key)
            answer = await broker.ask(self._gateway.deadline_ms(context), lock, read_write=read_write, **fields)
            _check_code(answer.code, request.key, request.namespace)
        return answer

    CreateLock = partialmethod(_create, read_write=False)
    CreateRWLock = partialmethod(_create, read_write=True)
    DescribeLock = partialmethod(_describe, read_write=False)
    DescribeRWLock = partialmethod(_describe, read_write=True)
    AcquireLock = partialmethod(acquire, read_write=False)
    AcquireRWLock = partialmethod(acquire, read_write=True)
    ReleaseLock = partialmethod(_release, read_write=False)
    ReleaseRWLock = partialmethod(_release, read_write=True)


class HolderService(HolderServiceServicer):
    """The gRPC service for lock holders: keep-alives, and writes that are done only while a lock is held."""

    def __init__(self, gateway: FaceContext, brokers: LockBrokers, rows: NamespaceRows) -> None:
        self._gateway = gateway
        self._brokers = brokers
        self._rows = rows
        self._locks = LockService(gateway, brokers)

    async def AcquireTransientLock(self, request: pb.AcquireLockRequest, context: Any) -> pb.AcquireLockResponse:
        authenticate(self._gateway, context)
        if request.namespace != LOCK_NAMESPACE:
            raise InvalidArgument(f"namespace must be {LOCK_NAMESPACE!r}")
        checked_name(request.key)
        check_ttl("ttl_ms", request.ttl_ms)
        async with lock_namespace(self._gateway, context):
            return await self._locks.acquire(request, context, read_write=False, transient=True)

    async def KeepAlive(self, request: pb.KeepAliveRequest, context: Any) -> pb.KeepAliveResponse:
        if len(request.held) > HELD_MAX:
            raise InvalidArgument(f"held has {len(request.held)} entries; the limit is {HELD_MAX}")
        async with namespace_table(self._gateway, context, request.namespace) as table:
            broker = self._brokers.get(table)
            client = self._brokers.client(context)
            for held_lock in request.held:
                broker.keep(
                    client.session, held_lock.claim, checked_name(held_lock.key), read_write=held_lock.read_write
                )
            renew = LockRequest.Renew(
                claims=[held.claim for held in request.held if held.renew],
                others=[held.claim for held in request.held if not held.renew],
            )
            try:
                answer = await broker.ask(self._gateway.deadline_ms(context), renew=renew)
            except RequestFailed as failed:
                if not has_moved(failed.failure):
                    raise
                return pb.KeepAliveResponse(lost=[held.claim for held in request.held])
            broker.lose(list(answer.lost))
        return pb.KeepAliveResponse(lost=answer.lost)

    async def PutKey(self, request: pb.GuardedPutRequest, context: Any) -> kv_pb2.PutKeyResponse:
        put = request.put

        def step() -> Step:
            check_ttl("ttl_ms", put.ttl_ms)
            check_value_size("value", len(put.value), self._gateway.settings.value_bytes_max)
            return Step(put=PutStep(key=checked_key(put.key), value=put.value, ttl_ms=put.ttl_ms))

        await self._write(put.namespace, request.guard, step, context)
        return kv_pb2.PutKeyResponse(key=put.key, status=_OK)

    async def DeleteKey(self, request: pb.GuardedDeleteRequest, context: Any) -> kv_pb2.DeleteKeyResponse:
        def step() -> Step:
            return Step(delete=DeleteStep(key=checked_key(request.delete.key)))

        await self._write(request.delete.namespace, request.guard, step, context)
        return kv_pb2.DeleteKeyResponse(key=request.delete.key, status=_OK)

    async def _write(self, namespace: str, guard: pb.Guard, step: Callable[[], Step], context: Any) -> None:
        """Write only if the lock still has this token. The log entry with which a client releases or loses the lock
        deletes the row of its token, so the write compares that row."""
        async with namespace_table(self._gateway, context, namespace) as table:
            key = held_key(checked_name(guard.lock), guard.token, read_write=guard.read_write)
            txn = Txn(compares=[Compare(key=key, target=Compare.EXISTS)], success=[step()])
            deadline_ms = self._gateway.deadline_ms(context)
            request_id = request_id_of(context)
            done = await self._rows.commit(table, key, txn, deadline_ms, request_id)
        if not done.succeeded:
            raise LockLost(f"lock {guard.lock!r} no longer has the token {guard.token}")


def _check_code(code: LockAnswer.Code.ValueType, key: str, namespace: str) -> None:
    """Raise a ServiceError for any code but DONE, WAITS and TAKEN."""
    if code == LockAnswer.NO_LOCK:
        raise MissingKey(f"there is no lock {key!r} in namespace {namespace!r}")
    if code == LockAnswer.NOT_HELD:
        raise PreconditionFailed(f"this client does not hold the lock {key!r}")
    if code == LockAnswer.CLAIMED:
        raise PreconditionFailed(f"this client already holds or is waiting for the lock {key!r}")
    if code == LockAnswer.RELEASED:
        raise PreconditionFailed(f"this claim on the lock {key!r} was released: send a new primatomic-claim")
    if code == LockAnswer.TOO_MANY:
        text = f"too many clients hold or are waiting for locks in namespace {namespace!r}"
        raise RateLimited(text, retry_after_ms=FULL_RETRY_AFTER_MS)
