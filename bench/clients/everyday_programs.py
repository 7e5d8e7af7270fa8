"""One program, for Flotta's SDK, etcd and MongoDB: gets, puts, compare-and-swap, transactions and scans.

`bench.harness.program_base` has their protocol.
"""

from __future__ import annotations

import asyncio
import sys
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import count, cycle
from typing import Any

import grpc
import grpc.aio
from flotta import AsyncClient, AsyncTransaction

from bench.harness.mongodb import driver
from bench.harness.program_base import Program, keys_of, main, put_all
from bench.harness.stats import Load

SCANNED_ROWS = 100


class Everyday(Program, ABC):
    """The other operations use the keys of the first `put`: half of them for swaps, and half for transactions."""

    @abstractmethod
    async def connect(self, address: str) -> None:
        """Called before each round."""

    @abstractmethod
    async def put_one(self, key: bytes, value: bytes) -> int:
        """Returns the key's new version."""

    @abstractmethod
    async def get_one(self, key: bytes) -> bytes: ...

    @abstractmethod
    async def swap_one(self, key: bytes, version: int, value: bytes) -> int:
        """Put the value if the key has this version, or raise. Returns the new version."""

    @abstractmethod
    async def exchange_two(self, first: bytes, second: bytes) -> None:
        """Read both keys in one request, then give each the other's value unless one has changed."""

    @abstractmethod
    async def scan_range(self, start: bytes, end: bytes) -> list[tuple[bytes, bytes]]: ...

    def __init__(self) -> None:
        self._keys: list[bytes] = []
        self._versions: dict[bytes, int] = {}

    async def put(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        async def put_first(key: bytes, data: bytes) -> None:
            self._versions[key] = await self.put_one(key, data)

        keys, put = keys_of(load, calls), self.put_one if self._keys else put_first
        self._keys = self._keys or keys
        return await put_all(put, keys, bytes.fromhex(value), in_flight)

    async def read(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        """Linearizable gets."""
        keys = cycle(self._keys)
        return await _repeat(lambda: self.get_one(next(keys)), calls, in_flight)

    async def swap(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        free, data = deque(self._keys[::2]), bytes.fromhex(value)

        async def swap() -> None:
            key = free.popleft()
            self._versions[key] = await self.swap_one(key, self._versions[key], data)
            free.append(key)

        return await _repeat(swap, calls, in_flight)

    async def transact(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        """Transactions that never conflict."""
        free = deque(zip(self._keys[1::4], self._keys[3::4], strict=False))

        async def exchange() -> None:
            pair = free.popleft()
            await self.exchange_two(*pair)
            free.append(pair)

        return await _repeat(exchange, calls, in_flight)

    async def scan(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        ranges = cycle(zip(self._keys, self._keys[SCANNED_ROWS:], strict=False))

        async def scan() -> None:
            if len(rows := await self.scan_range(*next(ranges))) != SCANNED_ROWS:
                raise RuntimeError(f"a scan returned {len(rows)} rows instead of {SCANNED_ROWS}")

        return await _repeat(scan, calls, in_flight)


async def _repeat(operation: Callable[[], Awaitable[object]], calls: int, in_flight: int) -> Load:
    return await put_all(lambda _key, _value: operation(), [b""] * calls, b"", in_flight)


async def exchange_values(first: bytes, second: bytes, transaction: AsyncTransaction[bytes]) -> None:
    one, other = await transaction.get_many([first, second])
    assert one is not None
    assert other is not None
    transaction.put(first, other.value)
    transaction.put(second, one.value)


class OfSdk(Everyday):
    """The SDK with its defaults, so each write has a request id."""

    def __init__(self) -> None:
        super().__init__()
        self._client: Any = None

    async def connect(self, address: str) -> None:
        if self._client is not None:
            await self._client.close()
        self._client = AsyncClient(address)
        await self._client.ping()

    async def put_one(self, key: bytes, value: bytes) -> int:
        return int(await self._client.put(key, value))

    async def get_one(self, key: bytes) -> bytes:
        return bytes((await self._client.get(key)).value)

    async def swap_one(self, key: bytes, version: int, value: bytes) -> int:
        return int(await self._client.put(key, value, if_version=version))

    async def exchange_two(self, first: bytes, second: bytes) -> None:
        await self._client.transact(partial(exchange_values, first, second))

    async def scan_range(self, start: bytes, end: bytes) -> list[tuple[bytes, bytes]]:
        return [(entry.key, entry.value) async for entry in self._client.scan(start=start, end=end)]


class OfEtcd(Everyday):
    """A client of etcd's leader, with etcd's own messages."""

    def __init__(self) -> None:
        super().__init__()
        self._pb, services = grpc.protos_and_services("bench/protos/etcd_rows.proto")
        self._stub = services.KVStub
        self._kv: Any = None

    async def connect(self, address: str) -> None:
        channel = grpc.aio.insecure_channel(address)
        await channel.channel_ready()
        self._kv = self._stub(channel)

    async def put_one(self, key: bytes, value: bytes) -> int:
        return int((await self._kv.Put(self._pb.PutRequest(key=key, value=value))).header.revision)

    async def get_one(self, key: bytes) -> bytes:
        return bytes((await self._kv.Range(self._pb.RangeRequest(key=key))).kvs[0].value)

    async def swap_one(self, key: bytes, version: int, value: bytes) -> int:
        return await self._put_if_unchanged([(key, version, value)])

    async def exchange_two(self, first: bytes, second: bytes) -> None:
        pb = self._pb
        reads = [pb.RequestOp(request_range=pb.RangeRequest(key=key)) for key in (first, second)]
        answer = await self._kv.Txn(pb.TxnRequest(success=reads))
        one, other = (response.response_range.kvs[0] for response in answer.responses)
        await self._put_if_unchanged([(first, one.mod_revision, other.value), (second, other.mod_revision, one.value)])

    async def scan_range(self, start: bytes, end: bytes) -> list[tuple[bytes, bytes]]:
        answer = await self._kv.Range(self._pb.RangeRequest(key=start, range_end=end))
        return [(row.key, row.value) for row in answer.kvs]

    async def _put_if_unchanged(self, rows: list[tuple[bytes, int, bytes]]) -> int:
        """`rows`: key, expected version and new value."""
        pb = self._pb
        compares = [pb.Compare(target=pb.Compare.MOD, key=key, mod_revision=version) for key, version, _ in rows]
        puts = [pb.RequestOp(request_put=pb.PutRequest(key=key, value=value)) for key, _, value in rows]
        answer = await self._kv.Txn(pb.TxnRequest(compare=compares, success=puts))
        if not answer.succeeded:
            raise RuntimeError(f"{rows[0][0]!r} has changed, though it has only one writer")
        return int(answer.header.revision)


class OfMongoDb(Everyday):
    """PyMongo's asyncio client, with the settings that come closest to Flotta's guarantees.

    A write is in the journal of a majority, and is retryable. A read is linearizable, which MongoDB promises only for
    one document. A transaction has snapshot isolation, which is serializable here, since it writes all that it reads.
    """

    def __init__(self) -> None:
        super().__init__()
        self._pymongo = driver()
        self._client: Any = None
        self._rows: Any = None
        self._new_versions = count(1)  # documents have none of their own

    async def connect(self, address: str) -> None:
        if self._client is not None:
            await self._client.close()
        guarantees = {"w": "majority", "journal": True, "retryWrites": True, "readConcernLevel": "linearizable"}
        self._client = self._pymongo.AsyncMongoClient(address, directConnection=True, **guarantees)
        self._rows = self._client.bench.rows
        await self._client.admin.command("ping")

    async def put_one(self, key: bytes, value: bytes) -> int:
        version = next(self._new_versions)
        await self._rows.replace_one({"_id": key}, {"value": value, "version": version}, upsert=True)
        return version

    async def get_one(self, key: bytes) -> bytes:
        return bytes((await self._rows.find_one({"_id": key}))["value"])

    async def swap_one(self, key: bytes, version: int, value: bytes) -> int:
        new_version = next(self._new_versions)
        result = await self._rows.replace_one(
            {"_id": key, "version": version}, {"value": value, "version": new_version}
        )
        if not result.matched_count:
            raise RuntimeError(f"{key!r} has changed, though it has only one writer")
        return new_version

    async def exchange_two(self, first: bytes, second: bytes) -> None:
        async def exchange(session: Any) -> None:
            rows = await self._rows.find({"_id": {"$in": [first, second]}}, session=session).to_list()
            # The new version makes it a real write, even if both values are equal.
            writes = [
                self._pymongo.ReplaceOne({"_id": row["_id"]}, {"value": other["value"], "version": row["version"] + 1})
                for row, other in zip(rows, reversed(rows), strict=True)
            ]
            if (await self._rows.bulk_write(writes, session=session)).modified_count != 2:
                raise RuntimeError(f"a transaction did not change both {first!r} and {second!r}")

        async with self._client.start_session() as session:
            await session.with_transaction(exchange, read_concern=self._pymongo.read_concern.ReadConcern("snapshot"))

    async def scan_range(self, start: bytes, end: bytes) -> list[tuple[bytes, bytes]]:
        rows = await self._rows.find({"_id": {"$gte": start, "$lt": end}}, sort=[("_id", 1)]).to_list()
        return [(row["_id"], row["value"]) for row in rows]


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1:], {"flotta": OfSdk, "etcd": OfEtcd, "mongodb": OfMongoDb}))
