"""Client programs of coordination services: a namespace of Flotta, etcd and Redis.

`bench.harness.program_base` has their protocol.
"""

from __future__ import annotations

import asyncio
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from itertools import count
from typing import Any

import grpc
import grpc.aio
from flotta_proto.primatomic import kv_pb2, locks_pb2
from flotta_proto.primatomic.kv_pb2_grpc import KeyValueServiceStub
from flotta_proto.primatomic.locks_pb2_grpc import LockServiceStub

from bench.harness.generators import NAMESPACE
from bench.harness.program_base import Program, keys_of, put_all
from bench.harness.stats import Load, load_from

TTL_MS = 60_000
LEASE_S = 600
LOCK = "lock"


class Client(Program, ABC):
    """A program with one connection to a service. The keys of the first `put` are used by the other operations."""

    @abstractmethod
    async def connect(self, address: str) -> None:
        """Called before each round."""

    @abstractmethod
    async def put_one(self, key: str, value: bytes) -> None: ...

    @abstractmethod
    async def get_one(self, key: str) -> None: ...

    @abstractmethod
    async def swap_one(self, key: str, before: bytes, after: bytes) -> bool: ...

    @abstractmethod
    async def acquire(self, client: int) -> Any:
        """Wait for the lock. The result is passed to `release`."""

    @abstractmethod
    async def release(self, client: int, held: Any) -> None: ...

    def __init__(self) -> None:
        self._values: dict[bytes, bytes] = {}  # the keys of the first `put`

    async def put(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        data, keys = bytes.fromhex(value), keys_of(load, calls)
        if not self._values:
            self._values = dict.fromkeys(keys, data)
        return await put_all(lambda key, data: self.put_one(key.decode(), data), keys, data, in_flight)

    async def read(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        """Linearizable gets."""
        return await put_all(lambda key, _: self.get_one(key.decode()), self._known(calls), b"", in_flight)

    async def swap(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        """Replace the value of each key by compare-and-swap."""
        values, numbers = self._values, count()

        async def swap(key: bytes, _: bytes) -> None:
            after = b"%08d" % next(numbers) + values[key][8:]
            if not await self.swap_one(key.decode(), values[key], after):
                raise RuntimeError(f"{key!r} does not have the value that was put")
            values[key] = after

        return await put_all(swap, self._known(calls), b"", in_flight)

    async def hand_over(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        """`in_flight` clients take and release the same lock in turn."""
        left, times_ms = iter(range(calls)), list[float]()

        async def client(number: int) -> None:
            for _ in left:
                before_s = time.perf_counter()
                held = await self.acquire(number)
                times_ms.append((time.perf_counter() - before_s) * 1e3)
                await self.release(number, held)

        began_s = time.perf_counter()
        async with asyncio.TaskGroup() as tasks:
            for number in range(in_flight):
                tasks.create_task(client(number))
        return load_from(times_ms, calls, time.perf_counter() - began_s)

    def _known(self, calls: int) -> list[bytes]:
        """Existing keys in turn, so that no key is used twice at the same time."""
        names = list(self._values)
        return [names[number % len(names)] for number in range(calls)]


class OfFlotta(Client):
    """A namespace of Flotta, with the messages of `primatomic.v1`."""

    def __init__(self) -> None:
        super().__init__()
        self._keys: Any = None
        self._locks: Any = None

    async def connect(self, address: str) -> None:
        channel = grpc.aio.insecure_channel(address)
        self._keys, self._locks = KeyValueServiceStub(channel), LockServiceStub(channel)
        await self._keys.CreateNamespace(kv_pb2.CreateNamespaceRequest(namespace=NAMESPACE), wait_for_ready=True)
        await self._locks.CreateLock(locks_pb2.CreateLockRequest(namespace=NAMESPACE, key=LOCK))

    async def put_one(self, key: str, value: bytes) -> None:
        await self._keys.PutKey(kv_pb2.PutKeyRequest(namespace=NAMESPACE, key=key, value=value))

    async def get_one(self, key: str) -> None:
        await self._keys.GetKey(kv_pb2.GetKeyRequest(namespace=NAMESPACE, key=key))

    async def swap_one(self, key: str, before: bytes, after: bytes) -> bool:
        request = kv_pb2.CompareAndSwapRequest(namespace=NAMESPACE, key=key, expected=before, newValue=after)
        return bool((await self._keys.CompareAndSwap(request)).swapped)

    async def acquire(self, client: int) -> Any:
        request = locks_pb2.AcquireLockRequest(namespace=NAMESPACE, key=LOCK)
        return await self._locks.AcquireLock(request, metadata=_session(client))

    async def release(self, client: int, held: Any) -> None:
        request = locks_pb2.ReleaseLockRequest(namespace=NAMESPACE, key=LOCK)
        await self._locks.ReleaseLock(request, metadata=_session(client))


def _session(client: int) -> tuple[tuple[str, str], ...]:
    return (("primatomic-session", f"client-{client}"),)


class OfEtcd(Client):
    """A client of etcd's leader, with etcd's own messages."""

    def __init__(self) -> None:
        super().__init__()
        self._kv, kv = grpc.protos_and_services("bench/protos/etcd_kv.proto")
        self._lock, lock = grpc.protos_and_services("bench/protos/etcd_lock.proto")
        self._stubs = (kv.KVStub, kv.LeaseStub, lock.LockStub)
        self._keys: Any = None
        self._locks: Any = None
        self._leases: list[int] = []

    async def connect(self, address: str) -> None:
        channel = grpc.aio.insecure_channel(address)
        self._keys, leases, self._locks = (stub(channel) for stub in self._stubs)
        request = self._kv.LeaseGrantRequest(TTL=LEASE_S)
        self._leases = [(await leases.LeaseGrant(request, wait_for_ready=True)).ID for _ in range(64)]

    async def put_one(self, key: str, value: bytes) -> None:
        await self._keys.Put(self._kv.PutRequest(key=key.encode(), value=value))

    async def get_one(self, key: str) -> None:
        await self._keys.Range(self._kv.RangeRequest(key=key.encode()))

    async def swap_one(self, key: str, before: bytes, after: bytes) -> bool:
        name, kv = key.encode(), self._kv
        compare = kv.Compare(target=kv.Compare.VALUE, key=name, value=before)
        put = kv.RequestOp(request_put=kv.PutRequest(key=name, value=after))
        return bool((await self._keys.Txn(kv.TxnRequest(compare=[compare], success=[put]))).succeeded)

    async def acquire(self, client: int) -> Any:
        request = self._lock.LockRequest(name=LOCK.encode(), lease=self._leases[client % 64])
        return (await self._locks.Lock(request)).key

    async def release(self, client: int, held: Any) -> None:
        await self._locks.Unlock(self._lock.UnlockRequest(key=held))


class OfRedis(Client):
    """A client with redis-py. Redis has no lock to wait for, so a list holds a single token, and the client that takes
    it out has the lock."""

    SWAP = "if redis.call('get', KEYS[1]) == ARGV[1] then redis.call('set', KEYS[1], ARGV[2]) return 1 end return 0"

    def __init__(self) -> None:
        super().__init__()
        self._redis: Any = None
        self._swap: Callable[..., Awaitable[int]] = NotImplemented

    async def connect(self, address: str) -> None:
        from redis.asyncio import BlockingConnectionPool, Redis

        host, _, port = address.partition(":")
        pool = BlockingConnectionPool(host=host, port=int(port), max_connections=256, timeout=60)
        self._redis = Redis(connection_pool=pool)
        self._swap = self._redis.register_script(self.SWAP)
        await self._redis.delete(LOCK)
        await self._redis.rpush(LOCK, b"token")

    async def put_one(self, key: str, value: bytes) -> None:
        await self._redis.set(key, value)

    async def get_one(self, key: str) -> None:
        await self._redis.get(key)

    async def swap_one(self, key: str, before: bytes, after: bytes) -> bool:
        return bool(await self._swap(keys=[key], args=[before, after]))

    async def acquire(self, client: int) -> Any:
        return await self._redis.blpop(LOCK)

    async def release(self, client: int, held: Any) -> None:
        await self._redis.rpush(LOCK, b"token")
