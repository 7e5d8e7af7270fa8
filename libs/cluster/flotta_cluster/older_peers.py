"""Sentences that releases before level 24 parse, and the only code that reads them. Pure.

Each sentence has a typed field beside it. A function here returns that field, and reads the sentence only if the field
is missing, because an older process has written or forwarded the message.

Invariant: senders keep these words unchanged for as long as such a release may run in the same cluster, or as a client.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Final

from flotta_cluster.errors import KvCode, LockLost
from flotta_cluster.health.health_call import CUT_OFF, CUT_OFF_CODE, ISOLATED_CODE

if TYPE_CHECKING:
    from flotta_proto.flotta.cluster_pb2 import NodeHeartbeatResponse
    from flotta_proto.flotta.storage_pb2 import Reply
    from flotta_proto.flotta.txn_pb2 import CrossShardResponse
    from flotta_proto.kvdb.gateway_pb2 import Status

REFUSES_PUTS: Final = "; the node refuses puts"  # ends `DiskReport.shortage`
ISOLATED: Final = "it cannot reach most storage nodes"  # the whole trailer `CUT_OFF`
DUPLICATE_PREFIX: Final = "duplicate value in unique index "  # followed by the index's name in single quotes
SOURCE_PREFIX: Final = "the source of this mirror answers: "  # a mirror puts this before its source's message
UNKNOWN_KIND_PREFIX: Final = "kind is "  # followed by the number of the request's kind
TLS_MODE_WORDS: Final = "tls_mode {} "  # in the notice `plaintext-accepted`
CROSS_SHARD_SETTING: Final = "cross_shard_transactions"  # in the refusal of a gateway that has it turned off
LOST_TOKEN_WORDS: Final = "token {}"

_DUPLICATE_CODES: Final = (KvCode.PRECONDITION_FAILED, KvCode.INVALID_ARGUMENT)  # the second one across shards


def full_nodes(answer: NodeHeartbeatResponse) -> set[str]:
    """The other nodes that refuse puts."""
    nodes = set()
    for node_id, shortage in answer.disk_shortages.items():
        if answer.refuses_puts.get(node_id, shortage.endswith(REFUSES_PUTS)):
            nodes.add(node_id)
    return nodes


def disk_shortages(answer: NodeHeartbeatResponse) -> dict[str, str]:
    """What each of the other nodes lacks, without the words for older peers."""
    return {node_id: shortage.removesuffix(REFUSES_PUTS) for node_id, shortage in answer.disk_shortages.items()}


def is_isolated(trailers: Mapping[str, str]) -> bool:
    """Whether a gateway's health check reports that it reaches too few storage nodes to be useful."""
    if CUT_OFF_CODE in trailers:
        return trailers[CUT_OFF_CODE] == ISOLATED_CODE
    return trailers.get(CUT_OFF) == ISOLATED


def duplicate_index(answer: Reply | Status) -> str:
    """The unique index that has refused a write; empty for any other answer."""
    if int(answer.code) not in _DUPLICATE_CODES:
        return ""
    if answer.duplicate_index:
        return answer.duplicate_index
    message = without_source(answer.message)
    if not message.startswith(f"{DUPLICATE_PREFIX}'"):
        return ""
    return message.split("'")[1]


def without_source(message: str) -> str:
    """A message as the source of a mirror has worded it."""
    return message.removeprefix(SOURCE_PREFIX)


def is_unknown_kind(reply: Reply) -> bool:
    """Whether a storage node runs a release that lacks the kind of the request."""
    if reply.unknown_kind:
        return True
    return int(reply.code) == KvCode.INVALID_ARGUMENT and reply.message.startswith(UNKNOWN_KIND_PREFIX)


def optional_tls_mode(reported_mode: str, plaintext_notices: Iterable[str]) -> str:
    """`allow` or `prefer` if a storage node has that `tls_mode`; otherwise empty."""
    modes = ("allow", "prefer")
    if reported_mode:
        return reported_mode if reported_mode in modes else ""
    text = "".join(plaintext_notices)
    return next((mode for mode in modes if TLS_MODE_WORDS.format(mode) in text), "")


def is_cross_shard_off(response: CrossShardResponse) -> bool:
    """Whether the gateway has refused a transaction because it commits none across shards."""
    if response.turned_off:
        return True
    return int(response.status.code) == KvCode.INVALID_ARGUMENT and CROSS_SHARD_SETTING in response.status.message


def is_lock_lost(error_name: str, message: str, token: int) -> bool:
    """Whether a guarded write has failed its precondition because of the lock, and not, say, a read-only table."""
    return error_name == LockLost.name or LOST_TOKEN_WORDS.format(token) in message
