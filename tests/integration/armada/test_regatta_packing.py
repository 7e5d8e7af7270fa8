"""Armada clients compress messages with snappy, which the gateway's other gRPC port need not support."""

from __future__ import annotations

import socket
from collections.abc import Callable

import cramjam
from flotta_proto.regatta.regatta_pb2 import PutRequest
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import StreamEnded, TrailersReceived

from tests.harness.armada.armada_client import Armada

HEADERS = [
    (":method", "POST"),
    (":scheme", "http"),
    (":authority", "flotta"),
    (":path", "/regatta.v1.KV/Put"),
    ("content-type", "application/grpc"),
    ("te", "trailers"),
    ("grpc-encoding", "snappy"),
    ("grpc-accept-encoding", "snappy"),
]


def status_of_put(port: int, request: PutRequest) -> str:
    """Packed as a client of Armada does it."""
    packed = bytes(cramjam.snappy.compress(request.SerializeToString()))
    http, status = H2Connection(H2Configuration(header_encoding="utf-8")), ""
    with socket.create_connection(("127.0.0.1", port), 30) as connection:
        http.initiate_connection()
        http.send_headers(1, HEADERS)
        http.send_data(1, b"\x01" + len(packed).to_bytes(4, "big") + packed, end_stream=True)
        while True:
            connection.sendall(http.data_to_send())
            for event in http.receive_data(connection.recv(65_536)):
                if isinstance(event, TrailersReceived):
                    status = dict(event.headers)["grpc-status"]
                if isinstance(event, StreamEnded):
                    return status


def test_compressed_messages_are_accepted(serve: Callable[..., Armada]) -> None:
    client = serve()
    table = client.table("packed")
    assert status_of_put(client.port, PutRequest(table=table, key=b"k", value=b"v" * 1_000)) == "0"
    assert client.range(table, b"k").kvs[0].value == b"v" * 1_000
