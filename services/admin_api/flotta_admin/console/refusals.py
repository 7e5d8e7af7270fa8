"""Refusals of the coordinators, which begin with the field of the request that they are about. Pure."""

from __future__ import annotations

from typing import Final

FIELDS: Final = frozenset({"name", "table", "num_shards", "replication_factor", "read_only", "value_bytes_max"})


def field_and_reason(message: str) -> tuple[str, str]:
    """The field, or an empty text, and the reason, for pages that show it beside the field.

    `num_shards: shard-3 is moving` has the reason `shard-3 is moving`.
    """
    field, _, reason = message.partition(": ")
    return (field, reason) if field in FIELDS and reason else ("", message)
