"""What servers keep only because release 0.10.0 still calls or reads it. Pure.

A release runs beside the servers and SDKs of the one before it, and no older ones. So the next release deletes all that
is named here, with its handlers and messages, and lists what it keeps for this one.

Smart clients of 0.10.0 send gets and writes to `flotta.storage.v1.Shards.Execute`, which backups also call. The method
stays, but only those clients need it to accept writes.
"""

from __future__ import annotations

from typing import Any, Final

from flotta_proto.flotta import tables_pb2 as pb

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
)
"""Full names of the gRPC methods that this release serves, but never calls."""

SET_FIELDS: Final[tuple[str, ...]] = (
    # Always true
    "flotta.storage.v1.Reply.knows_stuck",
)
"""Full names of the protobuf fields that this release sets, but never reads."""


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
