"""Translates between `OptionSet` and the methods and fields that carry table options before release 0.5. Pure.

Senders use the oldest method that expresses a request, so they need not know the receiver's release. A new option
changes nothing here: its level selects the current method.
"""

from __future__ import annotations

from typing import Any, Final

from flotta_proto.flotta import tables_pb2 as pb
from google.protobuf.message import Message

from flotta_cluster.tables.table_options import OPTIONS, decode_options, encode_options, options_in, without_defaults

LAST_LEVEL: Final = 21  # later options travel only in an OptionSet


def create_call(request: pb.CreateWithOptionsRequest) -> tuple[str, Message]:
    """The oldest method of `Tables` for this request, and its argument."""
    values = without_defaults(decode_options(request.options))
    if values.keys() - {"grow", "leader_zone"}:
        return "CreateWithOptions", request
    if "leader_zone" in values:
        return "CreateInZone", pb.CreateInZoneRequest(table=request.table, tags=request.tags, **values)
    if "grow" in values:
        return "CreateGrowing", pb.CreateGrowingRequest(table=request.table, tags=request.tags)
    return "CreateWithTags" if request.tags else "Create", request.table


def create_request(method: str, old: Any) -> pb.CreateWithOptionsRequest:
    """The current form of a call to an older method."""
    if isinstance(old, pb.CreateTableRequest):
        return pb.CreateWithOptionsRequest(table=old, tags=method == "CreateWithTags")
    values = {"grow": True} if method == "CreateGrowing" else without_defaults(options_in(old))
    return pb.CreateWithOptionsRequest(table=old.table, tags=old.tags, options=encode_options(values))


def alter_call(request: pb.AlterTableRequest) -> tuple[str, Message]:
    """The oldest method of `Tables` for this request, and its argument."""
    values = decode_options(request.options)
    if any(OPTIONS[name].level > LAST_LEVEL for name in values):
        return "Alter", request
    grow = values.pop("grow", None)
    zone = values.pop("leader_zone", None)
    base = pb.SetTableOptionsRequest(name=request.name, moved_to=request.moved_to, **values)
    if zone is not None:
        return "SetLeaderZone", pb.SetLeaderZoneRequest(options=base, grow=grow, leader_zone=zone)
    return ("SetOptions", base) if grow is None else ("SetGrow", pb.SetGrowRequest(options=base, grow=grow))


def alter_request(old: Any) -> pb.AlterTableRequest:
    """The current form of a call to an older method."""
    base: Any = old if isinstance(old, pb.SetTableOptionsRequest) else old.options
    values = {
        name: value
        for part in (base, old)
        for name, value in options_in(part).items()
        if not part.DESCRIPTOR.fields_by_name[name].has_presence or part.HasField(name)
    }
    return pb.AlterTableRequest(name=base.name, moved_to=base.moved_to, options=encode_options(values))


def write_options(request: Any, options: pb.OptionSet) -> None:
    """Put options into a restore or promotion request, and into its older fields too."""
    request.options.CopyFrom(options)
    for name in options_in(request):
        setattr(request, name, getattr(options.values, name))


def read_options(request: Any) -> dict[str, Any]:
    """The options in a restore or promotion request from any release."""
    return without_defaults(options_in(request) | decode_options(request.options))
