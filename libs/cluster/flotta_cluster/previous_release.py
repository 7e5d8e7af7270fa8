"""Lists the code that this release keeps only to run beside release 0.10.0. Pure.

A release runs beside the servers and SDKs of the one before it, and no older ones. So the next release deletes all that
is named here, with its handlers and messages, and lists what it keeps for this one.

Smart clients of 0.10.0 send gets and writes to `flotta.storage.v1.Shards.Execute`, which backups also call. The method
stays, but only those clients need it to accept writes.

Its SDK reserves sooner if the response to a commit is `queued`. This release reads that field only after a `Reserve`.

Gateways send the health trailer `REMARK` even if it is empty (`flotta_runtime/rpc/server.py`). Without it, the command
line of 0.10.0 takes them for outdated.

These branches are for servers of 0.10.0:

- `can_set_times` in the SDK takes INVALID_ARGUMENT for the missing steps `restore` and `put_until`.
- `_CANNOT_DECLARE` in the SDK has `AlreadyExistsError`, with which they refuse to change an index.
- `flotta_admin/operations/sign_outs.py` goes on without `Gateways.MergeEndedSessions`.
- `flotta_embedded/database/membership.py` sends only the name to a leader that lacks the newer command.
- `flotta_gateway/mirrors/replication/source_lineage.py` follows a source whose upgrade to 0.10.0 is held. Its proof
  without witnesses stays, for stored mirrors and for Armada.

`tests/releases/mixed_closing.py` upgrades from 0.10.0, the last release that was open by default.
"""

from __future__ import annotations

import re
from typing import Any, Final

from flotta_proto.flotta import tables_pb2 as pb
from flotta_proto.flotta.storage_pb2 import Reply

from flotta_cluster.error_info import ErrorReason
from flotta_cluster.tables.table_options import encode_options, options_in, without_defaults

SERVED_METHODS: Final[tuple[str, ...]] = (
    # Superseded by CreateWithOptions and Alter
    "flotta.tables.v1.Tables.Create",
    "flotta.tables.v1.Tables.CreateWithTags",
    "flotta.tables.v1.Tables.CreateGrowing",
    "flotta.tables.v1.Tables.CreateInZone",
    "flotta.tables.v1.Tables.SetOptions",
    "flotta.tables.v1.Tables.SetGrow",
    "flotta.tables.v1.Tables.SetLeaderZone",
    # The same as the method whose name they extend
    "flotta.kv.v2.Kv.ScanExtended",
    "flotta.kv.v2.Kv.ScanFrom",
    "flotta.txn.v1.Snapshots.ScanExtended",
    "flotta.txn.v1.Snapshots.ScanFrom",
    "flotta.txn.v1.CrossShard.CommitKeyed",
    "flotta.txn.v1.CrossShard.CommitQueried",
    "flotta.txn.v1.CrossShard.CommitShared",
    "flotta.indexes.v1.IndexQueries.QueryExtended",
    "flotta.indexes.v1.IndexQueries.QueryFrom",
    "flotta.indexes.v1.Indexes.CreateExtended",
    "flotta.mirror.v1.Mirrors.CreateLimited",
    "flotta.mirror.v1.Mirrors.SetExactIndexes",
    "flotta.mirror.v1.Mirrors.CommitWithOptions",
    # Superseded by OpenTables, SetTableReplicationFactor and LoadUnfinished
    "flotta.txn.v1.Snapshots.Open",
    "flotta.cluster.v1.Operator.SetReplicationFactor",
    "flotta.storage.v1.Backups.Load",
)
"""Full names of the gRPC methods that this release serves, but never calls."""

SET_FIELDS: Final[tuple[str, ...]] = (
    # Always true
    "flotta.storage.v1.Reply.knows_stuck",
    "flotta.cluster.v1.AdminService.whole_backups",
    "flotta.cluster.v1.ListUnfinishedResponse.available",
    "flotta.mirror.v1.CommitMirrorRequest.has_request_ids",
    # Release levels, without which 0.10.0 refuses indexes in a restore, and the controls of queues
    "flotta.cluster.v1.ListUnfinishedResponse.level",
    "flotta.queues.v1.ListQueuesResponse.level",
)
"""Full names of the protobuf fields that this release sets, but never reads. In Raft's messages, the same holds for
`TAKES_BEATS` of `native/src/raft/catch_up.rs`."""

READ_FIELDS: Final[tuple[str, ...]] = ("flotta.mirror.v1.SourceIndexes.definitions",)
"""Full names of the protobuf fields that this release reads, but never sets."""


def duplicate_index_in(reply: Reply) -> str:
    """The unique index that has refused a write at the source of a mirror; empty for other replies. A source of 0.10.0
    names it only in the message."""
    match = re.search(r"duplicate value in unique index '([^']*)'", reply.message)
    return match[1] if match and reply.info.reason == ErrorReason.DUPLICATE_VALUE else ""


def create_request(method: str, old: Any) -> pb.CreateWithOptionsRequest:
    """The current form of a call to a superseded method of `Tables`."""
    if isinstance(old, pb.CreateTableRequest):
        return pb.CreateWithOptionsRequest(table=old, tags=method == "CreateWithTags")
    values = {"grow": True} if method == "CreateGrowing" else without_defaults(options_in(old))
    return pb.CreateWithOptionsRequest(table=old.table, tags=old.tags, options=encode_options(values))


def alter_request(old: Any) -> pb.AlterTableRequest:
    """The current form of a call to a superseded method of `Tables`."""
    base: Any = old if isinstance(old, pb.SetTableOptionsRequest) else old.options
    values = {
        name: value
        for part in (base, old)
        for name, value in options_in(part).items()
        if not part.DESCRIPTOR.fields_by_name[name].has_presence or part.HasField(name)
    }
    return pb.AlterTableRequest(name=base.name, moved_to=base.moved_to, options=encode_options(values))
