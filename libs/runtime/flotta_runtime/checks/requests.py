"""Checks the requests that Python handles, with the functions that the router and the lanes use. Pure.

Each function raises InvalidArgument or PayloadTooLarge, which name the field. It drops the fields that this release
does not know from its message, because the native code reads only what protobuf has encoded without them.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from flotta_cluster.errors import InvalidArgument, PayloadTooLarge
from flotta_cluster.requests.node_requests import KeyRequest, add_trace
from flotta_cluster.requests.request_checks import RequestLimits
from flotta_native import Refused, RequestRules
from flotta_proto.flotta.kv_pb2 import ScanRequest
from flotta_proto.flotta.storage_pb2 import READ_TXN, TXN, Operation, OperationFrame, OperationKind
from flotta_proto.flotta.txn_pb2 import IndexRead, Txn
from flotta_proto.kvdb.gateway_pb2 import PutRequest, RequestContext
from google.protobuf.message import Message

from flotta_runtime.checks.refusals import BrokenRule

_CONTEXT_FIELDS: Final = ("request_id", "tenant_id", "principal")
_OPTION_FIELDS: Final = (
    *("consistency", "read_mode", "session_revision", "durability", "if_not_exists"),
    *("ttl_ms", "default_ttl", "expire_at_ms", "keep_expiry"),
)
_PATHS: Final = {name: f"ctx.{name}" for name in _CONTEXT_FIELDS} | {name: f"options.{name}" for name in _OPTION_FIELDS}
"""Where a client's request has the fields of an `Operation`."""


class CheckedTxn(NamedTuple):
    """A valid transaction, and what it may do."""

    serialised: bytes
    first_key: bytes  # decides the shard
    writes: bool
    makes_rows: bool  # or rewrites existing ones
    version: int  # the oldest version of `kv.txn` that has all its steps

    @property
    def kind(self) -> OperationKind.ValueType:
        return TXN if self.writes else READ_TXN


_EMPTY_PART: Final = CheckedTxn(b"", b"", writes=False, makes_rows=False, version=1)


def known_bytes(message: Message) -> bytes:
    message.DiscardUnknownFields()
    return message.SerializeToString()


def node_request_of(kind: int, request: KeyRequest, limits: RequestLimits) -> Operation:
    """The request for a storage node, without call number, route and deadline, which differ for each attempt."""
    try:
        frame = RequestRules.node_request(kind, known_bytes(request), limits.value_bytes_max)
    except Refused as refused:
        raise _client_error(refused) from None
    node_request = OperationFrame.FromString(frame).operations[0]
    if isinstance(request, PutRequest):
        node_request.value = request.value
    if request.HasField("ctx"):
        add_trace(node_request, request.ctx)
    return node_request


def check_context(ctx: RequestContext) -> None:
    _check_context(_nested_bytes(ctx), b"")


def check_scan_options(request: ScanRequest) -> None:
    _check_context(_nested_bytes(request.ctx), _nested_bytes(request.options))


def check_txn(txn: Txn, limits: RequestLimits) -> CheckedTxn:
    return _check_txn(_nested_bytes(txn), limits, is_part=False)


def check_part(txn: Txn, limits: RequestLimits, *, has_queries: bool = False) -> CheckedTxn:
    """Like `check_txn`, for one table's or one shard's part of a transaction across shards."""
    serialised = _nested_bytes(txn)
    return _EMPTY_PART if has_queries and not serialised else _check_txn(serialised, limits, is_part=True)


def check_index_reads(queries: Sequence[IndexRead]) -> None:
    """Check a transaction's queries, of all tables together."""
    try:
        RequestRules.check_reads([known_bytes(query) for query in queries])
    except Refused as refused:
        raise _client_error(refused) from None


def check_label(kind: int, txn: CheckedTxn) -> None:
    """Refuse a transaction that writes under the kind READ_TXN, which needs only the permission to read."""
    if kind == READ_TXN and txn.writes:
        raise InvalidArgument("txn has steps that write, so its kind must be TXN, not READ_TXN")


def _nested_bytes(message: Message) -> bytes:
    """An absent message must stay absent, because fingerprints depend on that. Any change would make it present."""
    return known_bytes(message) if message.ListFields() else b""


def _check_context(context: bytes, scan_options: bytes) -> None:
    try:
        RequestRules.check_context(context, scan_options)
    except Refused as refused:
        raise _client_error(refused) from None


def _check_txn(serialised: bytes, limits: RequestLimits, *, is_part: bool) -> CheckedTxn:
    try:
        return CheckedTxn(serialised, *RequestRules.check_txn(serialised, limits.value_bytes_max, is_part))
    except Refused as refused:
        raise _client_error(refused) from None


def _client_error(refused: Refused) -> InvalidArgument | PayloadTooLarge:
    broken = BrokenRule.of(refused)
    if (broken.rule, broken.field) == ("Empty", "key"):
        return InvalidArgument("Key cannot be empty")  # KvDB's text
    return broken._replace(field=_PATHS.get(broken.field, broken.field)).error()
