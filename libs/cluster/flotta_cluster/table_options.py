"""Reads the options of tables as the shard map has them, and chooses the calls that set them. Pure.

Tags, `grow` and `leader_zone` have their own methods, because a server of an earlier release would ignore a new field.
"""

from __future__ import annotations

from flotta_proto.flotta import tables_pb2 as pb
from flotta_proto.kvdb.coordinator_pb2 import TableOptions
from google.protobuf.message import Message

from flotta_cluster.hashing import has_tags


def is_read_only(options: TableOptions) -> bool:
    """Whether the cluster refuses writes to the table. On the map every mirror is read-only, because only its gateways
    may write to it; writes of clients go to the source, unless an operator made the mirror read-only."""
    return options.mirror.read_only if options.HasField("mirror") else options.read_only


def options_in_words(table_id: str, options: TableOptions) -> list[str]:
    """What differs from an ordinary table, such as `read-only`."""
    found = ["tags"] if has_tags(table_id) else []
    found += ["grow"] if options.grow else []
    found += [f"leader zone {options.leader_zone}"] if options.leader_zone else []
    if options.HasField("mirror"):
        name = options.mirror.name
        found.append(f"first copy of the mirror {name}" if name else "mirror")
    found += ["read-only"] if is_read_only(options) else []
    found += [f"moved to cluster {options.moved_to}"] if options.moved_to else []
    return [*found, *([f"values up to {options.value_bytes_max} bytes"] if options.value_bytes_max else [])]


def create_call(request: pb.CreateTableRequest, *, tags: bool, grow: bool, leader_zone: str) -> tuple[str, Message]:
    """The method of `Tables` that creates such a table, and its request."""
    if leader_zone:
        return "CreateInZone", pb.CreateInZoneRequest(table=request, tags=tags, grow=grow, leader_zone=leader_zone)
    if grow:
        return "CreateGrowing", pb.CreateGrowingRequest(table=request, tags=tags)
    return "CreateWithTags" if tags else "Create", request


def set_options_call(
    request: pb.SetTableOptionsRequest, grow: bool | None, leader_zone: str | None
) -> tuple[str, Message]:
    """The method of `Tables` that sets these options, and its request. None: unchanged."""
    if leader_zone is not None:
        return "SetLeaderZone", pb.SetLeaderZoneRequest(options=request, grow=grow, leader_zone=leader_zone)
    return ("SetOptions", request) if grow is None else ("SetGrow", pb.SetGrowRequest(options=request, grow=grow))
