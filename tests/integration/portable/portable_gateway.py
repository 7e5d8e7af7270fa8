"""A stand-in for a gateway that needs only the SDK's dependencies, and Ctrl-C for all systems."""

from __future__ import annotations

import signal
import socket
import socketserver
import ssl
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from flotta.transport.status import Code
from flotta_proto.flotta import kv_pb2, mirror_pb2, tables_pb2, txn_pb2, watch_pb2
from flotta_proto.kvdb import gateway_pb2 as pb
from flotta_proto.primatomic import locks_pb2

from tests.harness.network.http2_peer import Peer, PeerStream
from tests.harness.waiting import wait_until

OK = pb.Status(code=pb.Status.OK)


class PortableGateway(socketserver.ThreadingTCPServer):
    """A watch gets all rows as one change. Every lock is granted. Calls of the methods in `unanswered` hang."""

    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.address = f"127.0.0.1:{self.server_address[1]}"
        self.tls: ssl.SSLContext | None = None
        self.rows: dict[bytes, bytes] = {}
        self.calls: list[str] = []
        self.unanswered: set[str] = set()
        self.connections: set[socket.socket] = set()

    def finish_request(self, request: socket.socket, _address: object) -> None:
        peer = Peer(0)
        peer.on_call = self._answer
        request.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.connections.add(request)
        with suppress(OSError), self.tls.wrap_socket(request, server_side=True) if self.tls else request as connection:
            while data := connection.recv(1 << 16):
                peer.receive(data)
                for stream in peer.pipelines:
                    peer.end(stream, int(Code.UNIMPLEMENTED))
                connection.sendall(peer.to_send())
        self.connections.remove(request)

    def _answer(self, peer: Peer, stream: PeerStream) -> None:
        self.calls.append(method := stream.headers[":path"].rpartition("/")[2])
        if method not in self.unanswered:
            peer.send(stream, self._response(method, stream.messages[0]).SerializeToString())
            if method != "Watch":
                peer.end(stream)

    def _response(self, method: str, request: bytes):
        rows = [{"key": key, "value": value} for key, value in sorted(self.rows.items())]
        match method:
            case "Put":
                return self._put(pb.PutRequest.FromString(request))
            case "Get":
                key = pb.GetRequest.FromString(request).key
                if key not in self.rows:
                    return pb.GetResponse(status={"code": pb.Status.NOT_FOUND})
                return pb.GetResponse(status=OK, kv={"key": key, "value": self.rows[key]})
            case "Commit":
                steps = txn_pb2.CommitRequest.FromString(request).txn.success
                self.rows.update((step.put.key, step.put.value) for step in steps if step.HasField("put"))
                return txn_pb2.CommitResponse(status=OK, succeeded=True)
            case "Scan":
                return kv_pb2.ScanResponse(status=OK, entries=rows)
            case "OpenTables":
                return txn_pb2.OpenTablesResponse(status=OK, snapshots=[{"parts": [{"view": 1, "shard_count": 1}]}])
            case "List":
                return tables_pb2.ListTablesResponse(tables=[{"name": "default"}])
            case "Describe":
                return mirror_pb2.DescribeResponse(cluster_id="test")
            case "Watch":
                shard = {"shard_count": 1, "revision": 1}
                position = {"cluster_id": "test", "table_id": "default", "shards": [shard]}
                return watch_pb2.WatchResponse(changes=[{**shard, "rows": rows}], position=position)
            case "AcquireTransientLock":
                return locks_pb2.AcquireLockResponse(acquired=True, token=7)
            case "KeepAlive" | "ReleaseLock" | "Close":
                return locks_pb2.KeepAliveResponse()  # all are empty
        raise NotImplementedError(method)

    def _put(self, request: pb.PutRequest) -> pb.PutResponse:
        self.rows[request.key] = request.value
        return pb.PutResponse(status=OK, version=1)


@contextmanager
def ctrl_c_when(condition: Callable[[], object]) -> Iterator[None]:
    """Windows handles Ctrl-C in another thread, and does not interrupt the main thread's system call."""

    def press() -> None:
        wait_until(condition)
        time.sleep(0.05)  # so that the main thread is most likely blocked
        if sys.platform == "win32":
            signal.raise_signal(signal.SIGINT)
        else:
            signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)

    previous = signal.signal(signal.SIGINT, signal.default_int_handler)  # background jobs ignore SIGINT
    thread = threading.Thread(target=press)
    try:
        thread.start()
        yield
    finally:
        thread.join()
        signal.signal(signal.SIGINT, previous)
