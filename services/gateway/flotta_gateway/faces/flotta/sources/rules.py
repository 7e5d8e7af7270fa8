"""Checks the requests that arrive through `Sources/Ask`, and filters their replies. Pure.

`Ask` carries a request in the form that storage nodes take, so no face has checked it, and any client can call it. The
permission is derived from the request's kind. Therefore the request must do no more than its kind says, and must keep
the limits that the faces enforce.

The lock rows of a namespace belong to the shard's leader. Through `Ask` they cannot be written, and they are read
without the identity of the holders.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import Final, TypeVar

from flotta_cluster.errors import InvalidArgument
from flotta_cluster.requests.request_checks import RequestLimits, check_batch, check_value_size
from flotta_cluster.requests.txn_checks import key_ranges, point_keys
from flotta_cluster.tables.namespace_rows import HELD_BOUNDS, LOCK_BOUNDS
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.flotta.locks_pb2 import StoredClaim
from flotta_proto.flotta.txn_pb2 import CallManyRequest, Compare, Txn
from flotta_proto.kvdb.gateway_pb2 import KeyValue
from flotta_runtime.checks.requests import check_label, check_txn
from google.protobuf.message import DecodeError, Message

from flotta_gateway.settings import GatewaySettings

M = TypeVar("M", bound=Message)

WITH_KEY: Final = frozenset((pb.PUT, pb.DELETE, pb.TXN, pb.READ_TXN, pb.CALL, pb.CALL_MANY))
TAKEN: Final = WITH_KEY | {pb.SCAN, pb.CHANGES, pb.CLEAR, pb.TERMS, pb.EXPORT_IDS}
UNKNOWN_HOLDER: Final = "a client of the mirror's source"
"""The session of every copied lock holder. No client can present it: their sessions contain a colon."""
_NOT_IN_NAMESPACES: Final = frozenset((pb.CALL, pb.CALL_MANY, pb.CLEAR))  # they could reach the lock rows
_LOCK_ROWS: Final = "request touches the lock rows of a namespace: use the lock service of the source"


def check_request(request: pb.Operation, settings: GatewaySettings, *, in_namespace: bool) -> int:
    """Returns how many requests this one counts as for rate limits. Raises InvalidArgument or PayloadTooLarge."""
    kind = request.kind
    if in_namespace and kind in _NOT_IN_NAMESPACES:
        raise InvalidArgument(f"request.kind {pb.OperationKind.Name(kind)} is not available in namespaces")
    if in_namespace and kind in (pb.PUT, pb.DELETE) and _is_within(request.key, LOCK_BOUNDS):
        raise InvalidArgument(_LOCK_ROWS)
    if kind == pb.PUT:
        check_value_size("value", len(request.value), settings.value_bytes_max)
    elif kind in (pb.TXN, pb.READ_TXN):
        txn = _parsed(Txn, request.value)
        check_label(kind, check_txn(txn, RequestLimits(settings.value_bytes_max)))
        if in_namespace and _touches_lock_rows(txn):
            raise InvalidArgument(_LOCK_ROWS)
    elif kind == pb.CALL_MANY:
        count = len(_parsed(CallManyRequest, request.value).calls)
        check_batch("calls", count, len(request.value), settings.batch_items_max, settings.batch_bytes_max)
        return max(1, count)
    return 1


def hide_holders(kind: int, reply: pb.Reply) -> None:
    """Remove the identity of lock holders from a successful reply about a namespace. The rows themselves stay, so that
    a promoted mirror knows which locks were held."""
    if kind == pb.SCAN:
        part = pb.ScanPart.FromString(reply.value)
        for position, key in enumerate(part.keys):
            if _is_within(key, HELD_BOUNDS):
                entry = KeyValue.FromString(part.entries[position])
                entry.value = _without_holder(key, entry.value)
                part.entries[position] = entry.SerializeToString()
        reply.value = part.SerializeToString()
    elif kind == pb.CHANGES:
        changes = pb.ShardChanges.FromString(reply.value)
        for change in changes.changes:
            for row in change.rows:
                if _is_within(row.key, HELD_BOUNDS):
                    row.value = _without_holder(row.key, row.value)
        reply.value = changes.SerializeToString()


def _without_holder(key: bytes, value: bytes) -> bytes:
    if not value:  # a deletion, or a scan of keys
        return value
    claim = StoredClaim.FromString(value)
    claim_id = blake2b(key, digest_size=16).hexdigest()  # each claim needs an id of its own
    return StoredClaim(
        claim=claim_id, session=UNKNOWN_HOLDER, reads=claim.reads, ttl_ms=claim.ttl_ms
    ).SerializeToString()


def _touches_lock_rows(txn: Txn) -> bool:
    """A fenced write checks that the row of its token exists, which reveals nothing about the holder."""
    unfenced = Txn(success=txn.success, failure=txn.failure)
    unfenced.compares.extend(
        compare for compare in txn.compares if compare.target != Compare.EXISTS or compare.HasField("range_end")
    )
    low, high = LOCK_BOUNDS
    return any(_is_within(key, LOCK_BOUNDS) for key in point_keys(unfenced)) or any(
        start < high and (not end or end > low) for start, end in key_ranges(unfenced)
    )


def _is_within(key: bytes, bounds: tuple[bytes, bytes]) -> bool:
    return bounds[0] <= key < bounds[1]


def _parsed(kind: type[M], value: bytes) -> M:
    try:
        return kind.FromString(value)
    except DecodeError:
        raise InvalidArgument(f"request.value is not a valid {kind.DESCRIPTOR.name}") from None
