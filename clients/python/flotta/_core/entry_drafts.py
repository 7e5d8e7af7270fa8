"""Builds `Entry` objects without their constructor, by assigning `__class__`. Pure.

`Entry` is public as a frozen dataclass, and the published rates of scans and queries include one for each row. Its
constructor sets each field with `object.__setattr__`, and takes about seven times as long as a draft. Calling the
descriptors of its slots takes three times as long. Python allows the assignment between classes with the same slots.

`test_entry_drafts.py` compares the results with the constructor's.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Generic

from flotta_proto.kvdb import gateway_pb2 as pb

from flotta._core.values import Values
from flotta.models import Entry, Guarantee, V

Row = tuple[bytes, Any, int, int, int, int]
"""The key, value, version, and the times of creation, update and expiry of an entry."""


class _EntryDraft(Generic[V]):
    """A mutable object with the layout of `Entry`."""

    __slots__ = Entry.__slots__


def entry_in(
    kv: pb.KeyValue, values: Values | None, guarantee: Guarantee = Guarantee.UNKNOWN, shard: str = "", at: int = 0
) -> Entry[Any]:
    entry: Any = _EntryDraft()
    entry.key = key = kv.key
    entry.value = kv.value if values is None else values.decode(key, kv.value)
    entry.version = kv.version
    entry.expire_time_ms = kv.expire_time_ms
    entry.create_time_ms = kv.create_time_ms
    entry.update_time_ms = kv.update_time_ms
    entry.guarantee = guarantee
    entry.shard_id = shard
    entry.revision = at
    entry.__class__ = Entry
    finished: Entry[Any] = entry
    return finished


def with_value(stored: Entry[Any], value: object) -> Entry[Any]:
    """Like `dataclasses.replace`."""
    entry: Any = _EntryDraft()
    entry.key = stored.key
    entry.value = value
    entry.version = stored.version
    entry.expire_time_ms = stored.expire_time_ms
    entry.create_time_ms = stored.create_time_ms
    entry.update_time_ms = stored.update_time_ms
    entry.guarantee = stored.guarantee
    entry.shard_id = stored.shard_id
    entry.revision = stored.revision
    entry.__class__ = Entry
    finished: Entry[Any] = entry
    return finished


def entries_in(rows: Iterable[Row], guarantee: Guarantee) -> list[Entry[Any]]:
    entries = []
    for key, value, version, create_time_ms, update_time_ms, expire_time_ms in rows:
        entry: Any = _EntryDraft()
        entry.key = key
        entry.value = value
        entry.version = version
        entry.create_time_ms = create_time_ms
        entry.update_time_ms = update_time_ms
        entry.expire_time_ms = expire_time_ms
        entry.guarantee = guarantee
        entry.shard_id = ""
        entry.revision = 0
        entry.__class__ = Entry
        entries.append(entry)
    return entries
