"""A checkpoint saver for LangGraph. docs/how-to/frameworks/langgraph.md shows its use.

    c/{thread}/namespace/checkpoint/             a whole checkpoint with its metadata
    w/{thread}/namespace/checkpoint/task/index/  a pending write

The thread is the tag, so the writes of a task commit atomically. Long parts of a key are hashed. So each value begins
with a line of JSON that has the names in full, followed by the serializer's bytes.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from datetime import timedelta
from itertools import islice
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

from flotta_cluster.requests.omitted import OMITTED
from langgraph.checkpoint.base import WRITES_IDX_MAP, BaseCheckpointSaver, CheckpointTuple, get_checkpoint_metadata

from flotta import AsyncTable, AsyncTransaction, Entry, InvalidArgumentError, Table, Transaction
from flotta._core import arguments
from flotta.contrib._tables import fit_key, shared_table

if TYPE_CHECKING:
    from langchain_core.runnables import RunnableConfig as Config
    from langgraph.checkpoint.base import ChannelVersions, Checkpoint, CheckpointMetadata
    from langgraph.checkpoint.serde.base import SerializerProtocol

__all__ = ["Saver"]

PART_BYTES_MAX = 240  # a key has four such parts
PAGE_SIZE = 100
WRITES_MARGIN_MS = 3_600_000  # LangGraph may store writes before their checkpoint, and they must not expire before it
Filter = dict[str, Any] | None
Writes = Sequence[tuple[str, Any]]


class Saver(BaseCheckpointSaver[int]):
    """Stores checkpoints in the table that the path of `url` names. It serves blocking and asyncio graphs.

    A checkpoint expires `ttl_ms` after it was stored; None or 0 means never.
    """

    def __init__(
        self, url: str, *, serde: SerializerProtocol | None = None, ttl_ms: float | timedelta | None = 0
    ) -> None:
        super().__init__(serde=serde)
        checked_ms = 0 if ttl_ms == 0 else arguments.ttl_ms(ttl_ms)
        self._ttl_ms = arguments.as_ttl(checked_ms)
        self._writes_ttl_ms = arguments.as_ttl(checked_ms + WRITES_MARGIN_MS) if checked_ms else None
        # A run should outlast a failover.
        self._table = shared_table(url, timeout_ms=10_000, refused_as="a call of the checkpointer")

    def put(
        self, config: Config, checkpoint: Checkpoint, metadata: CheckpointMetadata, new_versions: ChannelVersions
    ) -> Config:
        place, value = self._checkpoint_row(config, checkpoint, metadata)
        self._table.run(lambda table: table.put(_key("c", *place), value, ttl_ms=self._ttl_ms))
        return _config(*place)

    async def aput(
        self, config: Config, checkpoint: Checkpoint, metadata: CheckpointMetadata, new_versions: ChannelVersions
    ) -> Config:
        place, value = self._checkpoint_row(config, checkpoint, metadata)
        await self._table.arun(lambda table: table.put(_key("c", *place), value, ttl_ms=self._ttl_ms))
        return _config(*place)

    def put_writes(self, config: Config, writes: Writes, task_id: str, task_path: str = "") -> None:
        rows, first_wins = self._write_rows(config, writes, task_id, task_path)
        self._table.run(lambda table: table.transact(lambda t: self._put_except(t, rows, t.get_many(first_wins))))

    async def aput_writes(self, config: Config, writes: Writes, task_id: str, task_path: str = "") -> None:
        rows, first_wins = self._write_rows(config, writes, task_id, task_path)

        async def store(t: AsyncTransaction[bytes]) -> None:
            self._put_except(t, rows, await t.get_many(first_wins))

        await self._table.arun(lambda table: table.transact(store))

    def get_tuple(self, config: Config) -> CheckpointTuple | None:
        return next(self.list(_config(*_place(config)), limit=1), None)

    async def aget_tuple(self, config: Config) -> CheckpointTuple | None:
        return next(iter([saved async for saved in self.alist(_config(*_place(config)), limit=1)]), None)

    def list(
        self, config: Config | None, *, filter: Filter = None, before: Config | None = None, limit: int | None = None
    ) -> Iterator[CheckpointTuple]:
        def read(table: Table[bytes]) -> Sequence[CheckpointTuple]:
            rows = _Query(config, filter, before, limit).read(table)
            matches = (saved for row in rows if (saved := self._match(row, filter)))
            return [self._with_writes(saved, table.scan(_writes_key(saved))) for saved in islice(matches, limit)]

        yield from self._table.run(read)

    async def alist(
        self, config: Config | None, *, filter: Filter = None, before: Config | None = None, limit: int | None = None
    ) -> AsyncIterator[CheckpointTuple]:
        async def read(table: AsyncTable[bytes]) -> Sequence[CheckpointTuple]:
            matches = []
            async for row in _Query(config, filter, before, limit).aread(table):
                if saved := self._match(row, filter):
                    matches.append(self._with_writes(saved, [write async for write in table.scan(_writes_key(saved))]))
                    if len(matches) == limit:
                        break
            return matches

        if limit != 0:
            for saved in await self._table.arun(read):
                yield saved

    def delete_thread(self, thread_id: str) -> None:
        self._delete(thread_id)

    def copy_thread(self, source_thread_id: str, target_thread_id: str) -> None:
        def copy(table: Table[bytes]) -> None:
            # No checkpoint appears before its writes.
            for kind, ttl_ms in (("w", self._writes_ttl_ms), ("c", self._ttl_ms)):
                source = _key(kind, source_thread_id)
                target = _key(kind, target_thread_id)
                for row in table.scan(source):
                    head, data = _split(row.value)
                    head["place"][0] = str(target_thread_id)
                    table.put(target + row.key.removeprefix(source), _join(head, data), ttl_ms=ttl_ms)

        self._table.run(copy)

    def delete_for_runs(self, run_ids: Sequence[str]) -> None:
        """Reads all checkpoints of the table."""
        runs = set(map(str, run_ids)) - {""}
        if runs:
            for head in self._table.run(lambda table: [_split(row.value)[0] for row in table.scan("c/")]):
                if head["run"] in runs:
                    self._delete(*head["place"])

    def prune(self, thread_ids: Sequence[str], *, strategy: str = "keep_latest") -> None:
        if strategy not in ("keep_latest", "delete"):
            raise InvalidArgumentError(f"strategy is {strategy!r}; it must be 'keep_latest' or 'delete'")
        for thread in thread_ids:
            places = [(thread,)] if strategy == "delete" else self._obsolete(thread)
            for place in places:
                self._delete(*place)

    # Maintenance is rare, so it runs the blocking code in a thread.

    async def adelete_thread(self, thread_id: str) -> None:
        await asyncio.to_thread(self.delete_thread, thread_id)

    async def acopy_thread(self, source_thread_id: str, target_thread_id: str) -> None:
        await asyncio.to_thread(self.copy_thread, source_thread_id, target_thread_id)

    async def adelete_for_runs(self, run_ids: Sequence[str]) -> None:
        await asyncio.to_thread(self.delete_for_runs, run_ids)

    async def aprune(self, thread_ids: Sequence[str], *, strategy: str = "keep_latest") -> None:
        await asyncio.to_thread(self.prune, thread_ids, strategy=strategy)

    def _obsolete(self, thread: str) -> Iterable[tuple[str, ...]]:
        """All but each namespace's latest checkpoint, and the ancestors from which it rebuilds a `DeltaChannel`."""
        history = {_place(saved.config): saved for saved in self.list({"configurable": {"thread_id": thread}})}
        for namespace in {place[1] for place in history}:
            places = [place for place in history if place[1] == namespace]
            counters = (history[place].metadata.get("counters_since_delta_snapshot", {}) for place in places)
            deltas = {channel for counter in counters for channel in counter}
            kept: CheckpointTuple | None = history.pop(places[0])
            while kept and kept.parent_config and (deltas := deltas - kept.checkpoint["channel_values"].keys()):
                kept = history.pop(_place(kept.parent_config), None)
        return history

    def _delete(self, *place: str) -> None:
        """Checkpoints go first, so that a failure leaves none without its writes."""
        self._table.run(lambda table: [table.delete_range(_key(kind, *place), count=False) for kind in "cw"])

    def _checkpoint_row(
        self, config: Config, checkpoint: Checkpoint, metadata: CheckpointMetadata
    ) -> tuple[tuple[str, str, str], bytes]:
        thread, namespace, parent = _place(config)
        place, metadata = (thread, namespace, checkpoint["id"]), get_checkpoint_metadata(config, metadata)
        if self._ttl_ms and metadata.get("counters_since_delta_snapshot"):
            raise InvalidArgumentError("ttl_ms would expire checkpoints that a DeltaChannel still needs; use `prune`")
        return place, self._dump(
            [checkpoint, metadata], place=place, parent=parent, run=str(metadata.get("run_id", ""))
        )

    def _write_rows(
        self, config: Config, writes: Writes, task: str, path: str
    ) -> tuple[dict[bytes, bytes], Sequence[bytes]]:
        """The rows, and the keys that keep a value they already have: all but errors, interrupts and the like."""
        rows = {}
        first_wins = []
        place = _place(config)
        for position, (channel, value) in enumerate(writes):
            index = WRITES_IDX_MAP.get(channel, position)
            key = _key("w", *place, task, index)
            rows[key] = self._dump(value, place=place, order=[path, task, index], channel=channel)
            if index >= 0:
                first_wins.append(key)
        return rows, first_wins

    def _put_except(
        self,
        t: Transaction[bytes] | AsyncTransaction[bytes],
        rows: dict[bytes, bytes],
        stored: Iterable[Entry[bytes] | None],
    ) -> None:
        for key in rows.keys() - {entry.key for entry in stored if entry is not None}:
            t.put(key, rows[key], ttl_ms=self._writes_ttl_ms)

    def _match(self, row: Entry[bytes], filter: Filter) -> CheckpointTuple | None:
        head, data = _split(row.value)
        thread, namespace, checkpoint_id = head["place"]
        checkpoint, metadata = self.serde.loads_typed((head["type"], data))
        if any(metadata.get(name) != value for name, value in (filter or {}).items()):
            return None
        parent = _config(thread, namespace, head["parent"]) if head["parent"] else None
        return CheckpointTuple(_config(thread, namespace, checkpoint_id), checkpoint, metadata, parent)

    def _with_writes(self, saved: CheckpointTuple, rows: Iterable[Entry[bytes]]) -> CheckpointTuple:
        ordered = sorted((_split(row.value) for row in rows), key=lambda write: write[0]["order"])
        load = self.serde.loads_typed
        writes = [(head["order"][1], head["channel"], load((head["type"], data))) for head, data in ordered]
        return saved._replace(pending_writes=writes)

    def _dump(self, value: object, **head: object) -> bytes:
        head["type"], data = self.serde.dumps_typed(value)
        return _join(head, data)


class _Query:
    """The narrowest scan that has all matches. Keys are in checkpoint order only within a namespace, so a query
    across namespaces scans just the keys, sorts them, and then reads as many values as it needs."""

    def __init__(self, config: Config | None, filter: Filter, before: Config | None, limit: int | None) -> None:
        self._id = _id(config)
        self._before = _id(before)
        self._page_size = min(limit, PAGE_SIZE) if limit and not filter else PAGE_SIZE
        self._prefix = b"c/"
        self._end: bytes = OMITTED
        self._is_ordered = False
        if config and (given := config.get("configurable", {})).get("thread_id") is not None:
            thread, namespace, _ = _place(config)
            self._prefix = _key("c", thread)
            self._is_ordered = given.get("checkpoint_ns") is not None
            if self._is_ordered:
                self._prefix = _key("c", thread, namespace, self._id) if self._id else _key("c", thread, namespace)
                if self._before and self._id:  # that bound is outside the prefix, so `_pages` applies it
                    self._is_ordered = False
                elif self._before:
                    self._end = _key("c", thread, namespace, self._before)

    def read(self, table: Table[bytes]) -> Iterator[Entry[bytes]]:
        if self._is_ordered:
            yield from table.scan(self._prefix, end=self._end, reverse=True, page_size=self._page_size)
        else:
            for keys in self._pages(table.scan(self._prefix, keys_only=True)):
                yield from filter(None, table.get_many(keys))

    async def aread(self, table: AsyncTable[bytes]) -> AsyncIterator[Entry[bytes]]:
        if self._is_ordered:
            async for row in table.scan(self._prefix, end=self._end, reverse=True, page_size=self._page_size):
                yield row
        else:
            for keys in self._pages([row async for row in table.scan(self._prefix, keys_only=True)]):
                for row in filter(None, await table.get_many(keys)):
                    yield row

    def _pages(self, rows: Iterable[Entry[bytes]]) -> Iterator[list[bytes]]:
        wanted = _part(self._id)
        before = _part(self._before)
        ordered = sorted(((row.key.split(b"/")[-2], row.key) for row in rows), reverse=True)
        keys = [key for part, key in ordered if wanted in (b"", part) and not b"" < before <= part]
        return (keys[start : start + self._page_size] for start in range(0, len(keys), self._page_size))


def _part(name: object) -> bytes:
    return fit_key(quote(str(name), safe=":|"), PART_BYTES_MAX)


def _key(kind: str, *parts: object) -> bytes:
    thread, *rest = map(_part, parts)
    return b"/".join([kind.encode(), b"{%s}" % thread, *rest, b""])


def _writes_key(saved: CheckpointTuple) -> bytes:
    return _key("w", *_place(saved.config))


def _id(config: Config | None) -> str:
    return str((config or {}).get("configurable", {}).get("checkpoint_id") or "")


def _place(config: Config) -> tuple[str, str, str]:
    return str(config["configurable"]["thread_id"]), config["configurable"].get("checkpoint_ns") or "", _id(config)


def _config(thread: str, namespace: str, checkpoint_id: str) -> Config:
    return {"configurable": {"thread_id": thread, "checkpoint_ns": namespace, "checkpoint_id": checkpoint_id}}


def _join(head: dict[str, Any], data: bytes) -> bytes:
    return json.dumps(head).encode() + b"\n" + data


def _split(value: bytes) -> tuple[dict[str, Any], bytes]:
    head, _, data = value.partition(b"\n")
    return json.loads(head), data
