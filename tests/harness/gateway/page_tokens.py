"""A model of the page tokens that every release has given to clients."""

import zlib

from flotta_proto.flotta.kv_pb2 import ScanRequest


def token_of(request: ScanRequest, rest: bytes, table_id: str = "default") -> bytes:
    """The token with which a client gets the rows from `rest` on."""
    parts = (request.prefix, request.start, request.end, b"r" if request.reverse else b"")
    identity = b"".join(len(part).to_bytes(2) + part for part in parts)
    version = 1
    if table_id != "default":
        version = 2
        rest = bytes([len(table_id)]) + table_id.encode() + rest
    return bytes([version]) + zlib.crc32(identity + rest).to_bytes(4) + rest
