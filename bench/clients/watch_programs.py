"""Programs that watch keys of a service: Flotta or etcd.

`bench.harness.program_base` has their protocol.
"""

from __future__ import annotations

import asyncio
import socket
import struct
import sys
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import aclosing
from typing import Any

import grpc
import grpc.aio
from flotta_proto.flotta import watch_pb2
from flotta_proto.flotta.watch_pb2_grpc import WatchesStub
from flotta_proto.kvdb import gateway_pb2
from flotta_proto.kvdb.gateway_pb2_grpc import KvGatewayStub

from bench.harness.program_base import Program, keys_of, main, put_all
from bench.harness.stats import Load, load_from

WATCH = "/flotta.watch.v1.Watches/Watch"
OPTIONS = [("grpc.max_receive_message_length", 64 << 20)]
STREAMS_MAX = 900  # on one connection
CROWD_KEY = b"crowd"
WAIT_S = 30.0


class Watcher(Program, ABC):
    """A program with one connection to a service. `watch` gives the keys that were changed, message by message."""

    def __init__(self) -> None:
        self._following: asyncio.Task[None] | None = None
        self._seen = 0

    @abstractmethod
    async def connect(self, address: str) -> None: ...

    @abstractmethod
    async def put_one(self, key: bytes, value: bytes) -> None: ...

    @abstractmethod
    async def position(self) -> Any:
        """The present position, from which `watch` can begin later."""

    @abstractmethod
    def watch(self, position: Any = None) -> AsyncIterator[Sequence[bytes]]:
        """The first item is empty, and comes as soon as the watch has begun. Without a position it begins now."""

    async def put(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        return await put_all(self.put_one, keys_of(load, calls), bytes.fromhex(value), in_flight)

    async def lone(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        """The time from the acknowledgement of a put until its delivery to the watcher; 0 if that comes first."""
        data, delivered_s = bytes.fromhex(value), dict[bytes, float]()
        news, begun = asyncio.Event(), asyncio.Event()

        async def follow() -> None:
            async for keys in self.watch():
                delivered_s.update(dict.fromkeys(keys, time.perf_counter()))
                begun.set()
                news.set()

        task = asyncio.create_task(follow())
        await asyncio.wait_for(begun.wait(), WAIT_S)
        times_ms, began_s = list[float](), time.perf_counter()
        for key in keys_of(load, calls):
            await self.put_one(key, data)
            acknowledged_s = time.perf_counter()
            while key not in delivered_s:
                news.clear()
                await asyncio.wait_for(news.wait(), WAIT_S)
            times_ms.append(max(0.0, delivered_s[key] - acknowledged_s) * 1e3)
        task.cancel()
        return load_from(times_ms, calls, time.perf_counter() - began_s)

    async def replay(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        """The rate at which a new watcher receives past changes."""
        position, data, keys = await self.position(), bytes.fromhex(value), keys_of(load, calls)
        await put_all(self.put_one, keys, data, in_flight)
        missing, began_s = set(keys), time.perf_counter()
        async with asyncio.timeout(10 * WAIT_S):
            async for delivered in self.watch(position):
                missing.difference_update(delivered)
                if not missing:
                    break
        return load_from([0.0] * calls, calls, time.perf_counter() - began_s)

    async def follow(self) -> None:
        """Read every change until `unfollow`."""
        begun = asyncio.Event()

        async def read() -> None:
            async for keys in self.watch():
                self._seen += len(keys)
                begun.set()

        self._following = asyncio.create_task(read())
        await asyncio.wait_for(begun.wait(), WAIT_S)

    async def unfollow(self) -> int:
        """The number of changes that were read since the last call."""
        if self._following is not None:
            self._following.cancel()
        seen, self._seen = self._seen, 0
        return seen


class OfFlotta(Watcher):
    """The table `default`, with the messages of `flotta.watch.v1`."""

    def __init__(self) -> None:
        super().__init__()
        self._address = ""
        self._keys: Any = None
        self._watches: Any = None

    async def connect(self, address: str) -> None:
        self._address = address
        channel = grpc.aio.insecure_channel(address, OPTIONS)
        self._keys, self._watches = KvGatewayStub(channel), WatchesStub(channel)

    async def put_one(self, key: bytes, value: bytes) -> None:
        answer = await self._keys.Put(gateway_pb2.PutRequest(key=key, value=value), wait_for_ready=True)
        if answer.status.code != gateway_pb2.Status.OK:
            raise RuntimeError(f"a put failed: {answer.status}")

    async def position(self) -> Any:
        async with aclosing(self._answers(watch_pb2.WatchRequest())) as answers:
            return (await anext(answers)).position

    async def watch(self, position: Any = None) -> AsyncIterator[Sequence[bytes]]:
        async with aclosing(self._answers(watch_pb2.WatchRequest(after=position))) as answers:
            async for answer in answers:
                yield [row.key for change in answer.changes for row in change.rows]

    async def _answers(self, request: watch_pb2.WatchRequest) -> AsyncGenerator[watch_pb2.WatchResponse]:
        async for answer in self._watches.Watch(request, wait_for_ready=True):
            yield answer

    async def crowd(self, watchers: int, puts: int) -> list[float]:
        """For each put, the time in ms from its acknowledgement until it reaches the last of many watchers."""
        host, _, port = self._address.rpartition(":")
        connections = watchers // STREAMS_MAX + 1
        sizes = [len(range(first, watchers, connections)) for first in range(connections)]
        lines = [await asyncio.to_thread(Line, (host, int(port)), size) for size in sizes]
        found = []
        try:
            for number in range(puts):
                wanted = [line.delivered + line.streams for line in lines]
                await self.put_one(CROWD_KEY, b"%d" % number)
                acknowledged_s = time.perf_counter()
                ends_s = [await asyncio.to_thread(line.wait, count) for line, count in zip(lines, wanted, strict=True)]
                found.append(max(0.0, max(ends_s) - acknowledged_s) * 1e3)
        finally:
            for line in lines:
                line.close()
        return found


class Line:
    """One HTTP/2 connection with many watches. It only counts messages that name the crowd's key, because a gRPC client
    in Python would take longer to read ten thousand of them than the gateway to send them."""

    def __init__(self, address: tuple[str, int], streams: int) -> None:
        self.streams, self.delivered, self._begun = streams, 0, 0
        self._last_s = 0.0
        self._news = threading.Condition()
        self._socket = socket.create_connection(address, timeout=WAIT_S)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        body = watch_pb2.WatchRequest(prefix=CROWD_KEY).SerializeToString()
        message = struct.pack("!BI", 0, len(body)) + body
        self._socket.sendall(
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + _frame(4, 0, 0) + _frame(8, 0, 0, b"\x3f\xff\x00\x00")
        )
        threading.Thread(target=self._read, daemon=True).start()
        for number in range(streams):
            stream = 2 * number + 1
            self._socket.sendall(_frame(1, 4, stream, _headers()) + _frame(0, 1, stream, message))
        with self._news:
            if not self._news.wait_for(lambda: self._begun >= streams, WAIT_S):
                raise RuntimeError(f"{self._begun} of {streams} watches began")

    def wait(self, delivered: int) -> float:
        """When this many messages had come."""
        with self._news:
            if not self._news.wait_for(lambda: self.delivered >= delivered, WAIT_S):
                raise RuntimeError(f"{self.delivered} of {delivered} watchers were notified")
            return self._last_s

    def close(self) -> None:
        self._socket.close()

    def _read(self) -> None:
        inbox = bytearray()
        while chunk := self._receive():
            inbox += chunk
            at = begun = delivered = 0
            while len(inbox) - at >= 9:
                end = at + 9 + int.from_bytes(inbox[at : at + 3])
                if end > len(inbox):
                    break
                kind, flags = inbox[at + 3], inbox[at + 4]
                if kind == 0 and inbox.find(CROWD_KEY, at, end) >= 0:
                    delivered += 1
                elif kind == 0:
                    begun += 1
                elif kind in (4, 6) and not flags & 1:
                    self._socket.sendall(_frame(kind, 1, 0, bytes(inbox[at + 9 : end]) if kind == 6 else b""))
                at = end
            del inbox[:at]
            with self._news:
                self._begun += begun
                self.delivered += delivered
                if delivered:
                    self._last_s = time.perf_counter()
                self._news.notify_all()

    def _receive(self) -> bytes:
        try:
            return self._socket.recv(1 << 18)
        except TimeoutError:
            return self._receive()
        except OSError:
            return b""  # closed


def _frame(kind: int, flags: int, stream: int, body: bytes = b"") -> bytes:
    return struct.pack("!IBI", len(body) << 8 | kind, flags, stream) + body


def _headers() -> bytes:
    fields = {":method": "POST", ":scheme": "http", ":path": WATCH, ":authority": "flotta", "te": "trailers"}
    fields["content-type"] = "application/grpc"
    return b"".join(
        b"\0" + bytes((len(name),)) + name.encode() + bytes((len(value),)) + value.encode()
        for name, value in fields.items()
    )


class OfEtcd(Watcher):
    """All keys of etcd's leader, with etcd's own messages."""

    def __init__(self) -> None:
        super().__init__()
        self._kv, kv = grpc.protos_and_services("bench/protos/etcd_kv.proto")
        self._messages, watch = grpc.protos_and_services("bench/protos/etcd_watch.proto")
        self._stubs = (kv.KVStub, watch.WatchStub)
        self._keys: Any = None
        self._watches: Any = None

    async def connect(self, address: str) -> None:
        channel = grpc.aio.insecure_channel(address, OPTIONS)
        self._keys, self._watches = (stub(channel) for stub in self._stubs)

    async def put_one(self, key: bytes, value: bytes) -> None:
        await self._keys.Put(self._kv.PutRequest(key=key, value=value), wait_for_ready=True)

    async def position(self) -> Any:
        async with aclosing(self._answers()) as answers:
            return (await anext(answers)).header.revision + 1

    async def watch(self, position: Any = None) -> AsyncIterator[Sequence[bytes]]:
        async with aclosing(self._answers(position or 0)) as answers:
            async for answer in answers:
                if answer.canceled:
                    raise RuntimeError("etcd has ended the watch")
                yield [event.kv.key for event in answer.events]

    async def _answers(self, start_revision: int = 0) -> AsyncGenerator[Any]:
        call = self._watches.Watch(wait_for_ready=True)
        create = self._messages.WatchCreateRequest(key=b"\0", range_end=b"\0", start_revision=start_revision)
        await call.write(self._messages.WatchRequest(create_request=create))
        async for answer in call:
            yield answer


SYSTEMS = {"flotta": OfFlotta, "etcd": OfEtcd}

if __name__ == "__main__":
    asyncio.run(main(sys.argv[1:], SYSTEMS))
