"""How the size and the rates of a table or shard are shown to people and in JSON. Pure."""

from __future__ import annotations

from typing import Any, Final

from flotta_proto.flotta.sizes_pb2 import Size

from flotta_cluster.text_format import byte_size, duration

COLUMNS: Final = ("rows", "size", "age", "reads/s", "writes/s")
UNKNOWN: Final = "?"


def size_json(size: Size | None) -> dict[str, Any]:
    """All fields, with None for those that are unknown."""
    known = {field.name: value for field, value in size.ListFields()} if size else {}
    return dict.fromkeys(field.name for field in Size.DESCRIPTOR.fields) | {"partial": False} | known


def reclaimable_cell(size: Size | None) -> str:
    return byte_size(size.reclaimable_bytes) if size and size.HasField("reclaimable_bytes") else UNKNOWN


def size_cells(size: Size | None) -> tuple[str, ...]:
    """One text for each of `COLUMNS`. A lower bound ends in `+`."""
    size = size or Size()
    count = (UNKNOWN,) * 3
    if size.HasField("rows"):
        more = "+" if size.partial else ""
        count = (f"{size.rows:,}{more}", f"{byte_size(size.bytes)}{more}", duration(size.age_ms))
    if not size.HasField("reads_per_second"):
        return (*count, UNKNOWN, UNKNOWN)
    rates = (size.reads_per_second, size.writes_per_second)
    return (*count, *(f"{rate:.1f}" if 0 < rate < 10 else f"{rate:,.0f}" for rate in rates))
